package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// This file takes the client away from a node that responds but is not ready, such as one that is cut off
// from its cluster. A stream is told of its node's readiness. A gRPC connection is not, so the client asks
// once a call is late or has failed. The client leaves a node only for one that is ready.

const (
	// searchTimeout bounds one search for a ready node.
	searchTimeout = 2 * time.Second
	// minSearchPause and maxSearchPause bound the pause between two searches.
	minSearchPause, maxSearchPause = 250 * time.Millisecond, 2 * time.Second
	// searchedMembers is the number of members that a search tries after the addresses passed to Dial.
	searchedMembers = 3
	// leaveAfter is the least time that the calls on a stream get to finish once its node is not ready.
	leaveAfter = 250 * time.Millisecond
)

var errUnready = failure.New(failure.Unreachable, "the node is not ready")

// preference is the order in which the client's own connections try the addresses. It is immutable.
type preference struct {
	addrs []string
	// current ends when another preference replaces this one.
	current context.Context
	replace context.CancelFunc
}

func newPreference(addrs []string) *preference {
	current, replace := context.WithCancel(context.Background())
	return &preference{addrs: addrs, current: current, replace: replace}
}

// untilMove returns a context that ends with the cause errUnready if the client moves to another node.
func (c *Client) untilMove(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.preference.Load().current, func() { cancel(errUnready) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// doubt makes followReadiness check the client's node.
func (c *Client) doubt() { wake.Signal(c.doubts) }

// doubtAfter calls doubt if the node may be the cause of a gRPC call's failure.
func (c *Client) doubtAfter(err error) {
	e, ok := errors.AsType[*failure.Error](err)
	if ok && (e.Reason.HTTP() == http.StatusServiceUnavailable || e.Outcome() == failure.Unknown) {
		c.doubt()
	}
}

// followReadiness moves the client whenever that is necessary and possible, until ctx is done.
func (c *Client) followReadiness(ctx context.Context) {
	for {
		select {
		case <-c.doubts:
		case <-ctx.Done():
			return
		}
		pauses := backoff.New(minSearchPause, maxSearchPause)
		for !c.leaveUnready(ctx) {
			if !pauses.Wait(ctx.Done()) {
				return
			}
		}
		if !wake.After(minSearchPause, ctx.Done()) {
			return
		}
	}
}

// leaveUnready moves the client if it needs another node. It returns false if there is none.
func (c *Client) leaveUnready(ctx context.Context) bool {
	if !c.needsOtherNode(ctx) {
		return true
	}
	search, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	found, err := connectFirst(search, c.candidates(), c.connectReady)
	if err != nil {
		return false
	}
	_ = found.Close()
	if c.needsOtherNode(ctx) { // the node may have recovered meanwhile
		c.moveTo(found.addr)
	}
	return true
}

func (c *Client) needsOtherNode(ctx context.Context) bool {
	if c.engine != nil && c.engine.needsOtherNode() {
		return true
	}
	if c.conn.GetState() != connectivity.Ready {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, pongTimeout)
	defer cancel()
	return errors.Is(askReady(ctx, c.conn), errUnready)
}

// askReady returns errUnready if a node says that it is not ready, and another error if it says nothing. The
// question needs no rights.
func askReady(ctx context.Context, conn *grpc.ClientConn) error {
	out, err := healthpb.NewHealthClient(conn).Check(ctx, new(healthpb.HealthCheckRequest))
	if out.GetStatus() == healthpb.HealthCheckResponse_NOT_SERVING {
		return errUnready
	}
	return err
}

// candidates returns the addresses for a search. They include the present one, which may be a load balancer's.
func (c *Client) candidates() []string {
	e := c.engine
	if e == nil {
		return c.targets
	}
	e.mu.Lock()
	members := without(e.routes.members, c.targets...)
	e.mu.Unlock()
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return slices.Concat(c.targets, members[:min(len(members), searchedMembers)])
}

// without returns a copy of addrs that lacks the given addresses.
func without(addrs []string, omit ...string) []string {
	return slices.DeleteFunc(slices.Clone(addrs), func(addr string) bool { return slices.Contains(omit, addr) })
}

// readyNode is a connection to a node that is ready.
type readyNode struct {
	*channel

	addr string
}

// connectReady connects to an address, and fails unless it leads to a ready node of the client's cluster.
func (c *Client) connectReady(ctx context.Context, addr string) (readyNode, error) {
	ch, err := c.newChannel([]string{addr})
	if err != nil {
		return readyNode{}, err
	}
	err = askReady(ctx, ch.ClientConn)
	if err == nil && c.engine != nil {
		err = c.verifyChannel(ctx, ch)
	}
	if err != nil {
		return readyNode{}, errors.Join(err, ch.Close())
	}
	return readyNode{ch, addr}, nil
}

// verifyChannel is like engine.verifyCluster for the node to which a channel leads.
func (c *Client) verifyChannel(ctx context.Context, ch *channel) error {
	f, err := c.openStream(ctx, ch)
	if err != nil {
		return err
	}
	defer f.Close()
	first, err := greet(f)
	if err != nil {
		return err
	}
	return c.engine.verifyCluster(first.GetHello())
}

// moveTo replaces the client's own connections with ones that try addr first.
func (c *Client) moveTo(addr string) {
	next := newPreference(append([]string{addr}, without(c.targets, addr)...))
	for _, ch := range c.channels {
		ch.reconnect(next.addrs)
	}
	c.preference.Swap(next).replace()
	if c.engine != nil {
		c.engine.replaceUnready()
	}
}

// needsOtherNode reports whether one of the client's own streams leads to a node that is not ready, or whether
// none of them can reach the cluster.
func (e *engine) needsOtherNode() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.stranded || slices.ContainsFunc(e.streams[:e.ownStreams], func(st *stream) bool {
		return st != nil && st.unready && !st.replaced
	})
}

// noteStranded handles a failed attempt to open the stream with the given index.
func (e *engine) noteStranded(index int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	isOpen := func(st *stream) bool { return st != nil }
	if index < e.ownStreams && len(e.cluster) > 0 && !slices.ContainsFunc(e.streams[:e.ownStreams], isOpen) {
		e.stranded = true
		wake.Signal(e.doubts)
	}
}

// replaceUnready makes the client's own streams reconnect if their nodes are not ready.
func (e *engine) replaceUnready() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stranded = false
	for _, st := range e.streams[:e.ownStreams] {
		if st != nil {
			st.replaced = st.unready
		}
	}
}

// Ready implements wire.ReadyVisitor.
func (st *stream) Ready(ready bool) {
	st.unready = !ready
	st.replaced = false
	if st.unready {
		st.unreadyAt = time.Now()
		st.engine.refreshRoutes() // for the addresses of the other members
		wake.Signal(st.engine.doubts)
	}
}

// usable reports whether the stream is open, and its node is neither stopping nor unready. st may be nil.
func (st *stream) usable() bool { return st != nil && !st.stopping && !st.unready }

// checkReady returns errUnready if the stream should end, so that its calls are sent to another node.
// A stream without calls may stay open, to learn when its node is ready again.
func (st *stream) checkReady(now time.Time) error {
	e := st.engine
	e.mu.Lock()
	defer e.mu.Unlock()
	if !st.unready || now.Sub(st.unreadyAt) < leaveAfter {
		return nil
	}
	hasCalls := len(st.free) < len(st.inFlight) || st.busy()
	leaves := st.replaced || (hasCalls && e.hasOtherNode())
	if !leaves {
		return nil
	}
	st.eachCall(func(c *call) { // a long wait, as for a lock, must not fail because the client has ended it
		c.extendPatience(now.Add(e.options.Patience))
	})
	return errUnready
}
