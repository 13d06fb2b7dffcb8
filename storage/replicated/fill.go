package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// This file sends snapshots, and reception.go receives them.

const (
	// The delay after a failed transfer doubles from minFillPause to maxFillPause, because each
	// try costs the leader a checkpoint.
	minFillPause, maxFillPause = 500 * time.Millisecond, 16 * time.Second
	// fillPatience is how long a transfer may make no progress. Its whole duration has no limit.
	fillPatience = 2 * time.Minute
	// fillCheck is the interval at which the sender checks whether a transfer should go on.
	fillCheck = 100 * time.Millisecond
)

var (
	errStalled  = fmt.Errorf("replicated: the snapshot has made no progress for %v", fillPatience)
	errNeedless = errors.New("replicated: the replica no longer needs this snapshot")
	errRefused  = errors.New("replicated: the replica has refused the snapshot")
)

// failedFill is the outcome of a transfer that has failed, and the delay that followed it.
type failedFill struct {
	reason string
	pause  time.Duration
}

// fill sends a snapshot to a replica that needs entries that the log no longer has. Each replica
// gets at most one transfer at a time.
func (t *transport) fill(m *raftpb.Message) {
	to := m.GetTo()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.filling[to] {
		return
	}
	t.filling[to] = true
	last := t.failedFills[to]
	t.running.Go(func() {
		t.log.Info("sending snapshot to replica", slog.Uint64("member", to))
		status := raft.SnapshotFailure
		failed := failedFill{pause: backoff.Grow(last.pause, minFillPause, maxFillPause)}
		switch err := t.sendImage(m, last.reason); {
		case err == nil:
			status, failed = raft.SnapshotFinish, failedFill{}
		case errors.Is(err, errNeedless), t.stopped():
			failed = failedFill{}
		case errors.Is(err, errArriving), errors.Is(err, errUnreached): // the log stays held for an earlier snapshot
			t.log.Info("snapshot postponed", slog.Uint64("member", to), slog.Any("err", err))
		default:
			t.log.Warn("sending snapshot failed", slog.Uint64("member", to), slog.Any("err", err))
			t.group.do(func(c *core) { c.endHold(to) })
			failed.reason = err.Error()
		}
		wake.After(failed.pause, t.group.quit) // sleeping here delays the next try, because raft waits for ReportSnapshot
		t.mu.Lock()
		delete(t.filling, to)
		t.failedFills[to] = failed
		t.mu.Unlock()
		t.group.do(func(c *core) { c.raw.ReportSnapshot(to, status) })
	})
}

// A transfer is the sender's side of one snapshot, which may take several connections. It belongs to one goroutine.
type transfer struct {
	t       *transport
	message *raftpb.Message
	offer   offer
	image   image

	// confirmed counts the chunks that the receiver has. The window has the later ones that were read from
	// the image, which are at most windowChunks.
	confirmed uint64
	window    [][]byte

	// abort ends the transfer for good. The timer stalled calls it unless the transfer makes progress.
	abort   context.CancelCauseFunc
	stalled *time.Timer
}

// sendImage sends a snapshot and waits until the replica has accepted the snapshot. If the previous try has
// failed, obstacle is the reason.
func (t *transport) sendImage(m *raftpb.Message, obstacle string) error {
	ctx, abort := context.WithCancelCause(context.Background())
	defer abort(nil)
	f, err := t.open(ctx, connKey{m.GetTo(), carriesImage})
	if err != nil {
		return fmt.Errorf("%w: %w", errUnreached, err)
	}
	defer t.close(f.conn)
	i, err := t.disk.Image()
	if err != nil {
		return err
	}
	defer func() { _ = i.Close() }()
	o, _ := ask(t.group, func(c *core) *offer { return c.offer(m) })
	if o == nil {
		return errNeedless
	}
	o.ID, o.Bytes = rand.Uint64(), i.Bytes()
	o.Obstacle = cmp.Or(o.Obstacle, obstacle)
	x := &transfer{t: t, offer: *o, image: i, abort: abort}
	// The image reflects the current state, which may be newer than the snapshot that raft asked for.
	x.message = &raftpb.Message{Type: m.Type, From: m.From, To: m.To, Term: m.Term, Snapshot: &raftpb.Snapshot{Metadata: i.Meta()}}
	x.stalled = time.AfterFunc(fillPatience, func() { abort(errStalled) })
	defer x.stalled.Stop()
	t.running.Go(func() { abort(t.watchFill(ctx, m.GetTo(), i)) })
	return x.run(ctx, f)
}

// offer returns the leader's part of the offer for an image that is already open. The result is nil if the image
// is needless, or if the term of m has ended, because it may then have commits of a later term; see core.readdress.
func (c *core) offer(m *raftpb.Message) *offer {
	if c.raw.BasicStatus().GetTerm() != m.GetTerm() || !c.needsImage(m.GetTo()) {
		return nil
	}
	o := &offer{Needed: !c.commitsWithout(m.GetTo())}
	o.First, _ = c.disk.FirstIndex()
	if h := c.holds.of[m.GetTo()]; h != nil && h.index+1 < o.First {
		o.Obstacle = errTooOld.Error()
	}
	return o
}

// needsImage reports whether a replica may still need a snapshot. It can have installed an earlier one since raft
// asked for this one, and its hold then belongs to the earlier one.
func (c *core) needsImage(member uint64) bool {
	p, found := c.progress(member)
	return c.leader != c.self || (found && p.State != tracker.StateReplicate)
}

// commitsWithout reports whether this replica leads a majority of voters that take its entries and have room
// for more, not counting the given replica.
func (c *core) commitsWithout(member uint64) bool {
	now := c.raw.Status()
	able := 0
	for id := range now.Config.Voters[0] {
		if id != member && now.Progress[id].State == tracker.StateReplicate && c.silence(id) <= electionTicks && !c.room.short[id] {
			able++
		}
	}
	return able > len(now.Config.Voters[0])/2 && len(now.Config.Voters[1]) == 0
}

// watchFill returns the reason for giving up an image, even while the transfer is blocked.
func (t *transport) watchFill(ctx context.Context, member uint64, i image) error {
	for wake.After(fillCheck, ctx.Done()) {
		if wanted, _ := ask(t.group, func(c *core) bool { return c.needsImage(member) }); !wanted {
			return errNeedless
		}
		if err := i.Err(); err != nil {
			return err
		}
	}
	return nil
}

// run sends the image, and connects again whenever the connection breaks. That takes no fault of the network:
// the kernel also ends a connection if the receiver reads nothing for a few seconds, as during a slow sync.
func (x *transfer) run(ctx context.Context, f *frames) error {
	key := connKey{x.message.GetTo(), carriesImage}
	for {
		err := x.send(ctx, f)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		x.t.log.InfoContext(ctx, "snapshot interrupted, reconnecting", slog.Uint64("member", key.member), slog.Any("err", err))
		for err != nil {
			if !wake.After(reconnectPause, ctx.Done()) {
				return context.Cause(ctx)
			}
			f, err = x.t.open(ctx, key)
		}
	}
}

// send sends the rest of the image over one connection, and closes the connection.
func (x *transfer) send(ctx context.Context, f *frames) error {
	defer x.t.close(f.conn)
	defer context.AfterFunc(ctx, func() { x.t.close(f.conn) })()
	if err := f.writeMessage(x.message); err != nil {
		return err
	}
	if err := f.writeJSON(x.offer); err != nil {
		return err
	}
	for {
		var r receipt
		if err := f.readJSON(&r); err != nil || r.Done {
			return err
		}
		if err := x.confirm(r); err != nil {
			x.abort(err)
			return err
		}
		if err := x.writeWindow(f); err != nil {
			return err
		}
	}
}

// confirm forgets the chunks that the receiver has, or returns the reason why the receiver takes no more.
func (x *transfer) confirm(r receipt) error {
	switch {
	case r.Busy:
		return errArriving
	case r.Refusal != "":
		return fmt.Errorf("%w: %s", errRefused, r.Refusal)
	case r.Chunks < x.confirmed || r.Chunks-x.confirmed > uint64(len(x.window)):
		return errFrame
	case r.Chunks > x.confirmed:
		x.stalled.Reset(fillPatience)
	}
	x.window = x.window[r.Chunks-x.confirmed:]
	x.confirmed = r.Chunks
	if !x.offer.Resumed {
		x.offer.Resumed = true
		ask(x.t.group, func(c *core) bool { // waits, so that the image cannot be closed first
			c.hold(x.message.GetTo(), x.image.Meta().GetIndex())
			return true
		})
	}
	return nil
}

// writeWindow writes the unconfirmed chunks, up to the one after which the next receipt is due.
func (x *transfer) writeWindow(f *frames) error {
	for i := range windowChunks {
		if i == len(x.window) {
			chunk, err := io.ReadAll(io.LimitReader(x.image, chunkBytes))
			if err != nil {
				x.abort(err)
				return err
			}
			x.window = append(x.window, chunk)
			x.stalled.Reset(fillPatience)
		}
		if err := f.write(x.window[i]); err != nil {
			return err
		}
		if len(x.window[i]) == 0 {
			break
		}
	}
	return f.w.Flush()
}
