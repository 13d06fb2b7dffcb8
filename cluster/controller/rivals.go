package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/quern-io/quern/cluster"
)

// rivals tracks the members that have the same name or address as a starting node, and whose
// health checks are passing. A rival may have exited even though its check is still passing, so
// each rival is examined.
type rivals struct {
	ctl   *Controller
	known map[cluster.Incarnation]*rival
}

type rival struct {
	ended bool
	// passed is how long the rival's health check has been seen passing, and seenAt is when the
	// rival was last seen. Time during which the authority did not respond does not count.
	passed time.Duration
	seenAt time.Time
}

// await waits until no rival remains. It returns ErrNameTaken or ErrAddrTaken if a rival is
// running.
func (r *rivals) await(ctx context.Context) error {
	var watch cluster.Watch
	for again := (retryPause{}); ; {
		other, index, err := r.find(ctx, watch)
		switch {
		case err != nil:
			// The error may mean that Consul is electing a leader. A new leader resets the TTLs of
			// all Consul sessions, so the count starts again.
			for _, known := range r.known {
				known.passed = 0
			}
			if !again.wait(ctx, r.ctl.jitter) {
				return fmt.Errorf("controller: read the members: %w", errors.Join(ctx.Err(), err))
			}
			watch = cluster.Watch{}
		case other == nil:
			return nil
		case r.runs(ctx, *other):
			return r.takenError(other)
		case ctx.Err() != nil:
			return fmt.Errorf("controller: wait for name and address: %w", ctx.Err())
		case r.known[other.Incarnation].ended:
			watch = cluster.Watch{}
		default:
			watch = cluster.Watch{Index: index, Wait: r.ctl.cfg.CheckTTL / 4}
		}
	}
}

// find reads the members and returns a rival that is not known to have exited, or nil. It prefers
// a rival with this node's name.
func (r *rivals) find(ctx context.Context, w cluster.Watch) (other *cluster.Member, index uint64, err error) {
	members, err := r.ctl.cfg.Authority.Members(ctx, w)
	r.ctl.noteCall("members", err)
	self := &r.ctl.cfg.Member
	for i := range members.List {
		m := &members.List[i]
		switch known := r.known[m.Incarnation]; {
		case !m.Passing || m.Incarnation == self.Incarnation || (known != nil && known.ended):
		case m.Name == self.Name, m.Addr == self.Addr && other == nil:
			other = m
		}
	}
	return other, members.Index, err
}

// findNow is like find without a watch, but retries until the read succeeds or ctx is done.
func (r *rivals) findNow(ctx context.Context) (*cluster.Member, error) {
	for again := (retryPause{}); ; {
		other, _, err := r.find(ctx, cluster.Watch{})
		if err == nil {
			return other, nil
		}
		if !again.wait(ctx, r.ctl.jitter) {
			return nil, fmt.Errorf("controller: read the members: %w", errors.Join(ctx.Err(), err))
		}
	}
}

// runs examines a rival whose health check was just seen passing, and reports whether the rival is
// certainly running. If the rival has certainly exited, this method marks the rival as exited.
//
// A rival is running if it still responds after two check TTLs, because a process that is shutting
// down would be gone by then. A rival that does not respond may just be cut off from this node, so
// such a rival is judged by its session: only a running process keeps a session for longer than
// twice the session TTL.
func (r *rivals) runs(ctx context.Context, m cluster.Member) bool {
	cfg := &r.ctl.cfg
	known := r.known[m.Incarnation]
	if known == nil {
		known = &rival{seenAt: time.Now()}
		r.known[m.Incarnation] = known
		cfg.Logger.InfoContext(ctx, "this node's name or address is still registered in Consul; waiting for that registration to expire", slog.String("node", m.Name), slog.String("addr", m.Addr))
	}
	known.passed += min(time.Since(known.seenAt), cfg.CheckTTL/2)
	known.seenAt = time.Now()
	switch err := r.ctl.ping(ctx, m); {
	case errors.Is(err, ErrReplaced):
		known.ended = true
	case known.passed <= 2*cfg.CheckTTL:
	case err == nil:
		return true
	case r.lacksSession(ctx, m):
		known.ended = true
	default:
		return known.passed > 2*cluster.SessionTTL+2*cfg.CheckTTL
	}
	return false
}

// ping returns nil if the member responds. It also returns nil if Config.Peers is nil, because
// the member cannot be asked.
func (ctl *Controller) ping(ctx context.Context, m cluster.Member) error {
	cfg := &ctl.cfg
	if cfg.Peers == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := cfg.Peers.Highest(ctx, m, cfg.Member.Incarnation, nil)
	return err
}

// lacksSession reports whether the authority says that the member has no session.
func (r *rivals) lacksSession(ctx context.Context, m cluster.Member) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	alive, err := r.ctl.cfg.Authority.Sessions(ctx)
	r.ctl.noteCall("sessions", err)
	return err == nil && !alive[m.Incarnation]
}

// takenError returns an error that names the member that has this node's name or address.
func (r *rivals) takenError(other *cluster.Member) error {
	err := ErrNameTaken
	if other.Name != r.ctl.cfg.Member.Name {
		err = ErrAddrTaken
	}
	return fmt.Errorf("%w: %s, incarnation %s at %s", err, other.Name, other.Incarnation, other.Addr)
}
