package clustertest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// timeout bounds calls whose context has no deadline.
const timeout = 5 * time.Second

// Client is one process's connection to a FakeConsul. It implements cluster.Authority and has its
// own fault injection. It is safe for concurrent use.
type Client struct {
	consul   *FakeConsul
	cluster  string
	checkTTL time.Duration

	mu            sync.Mutex
	self          memberKey // set by Join
	renewed       time.Time
	session       cluster.Session // the session that was last renewed
	failure       error
	stall         chan struct{} // closed by Resume; nil unless stalled
	repliesToLose int           // the number of write replies still to be lost
}

var _ cluster.Authority = (*Client)(nil)

// Connect returns a connection for a process that is not a member yet. A checkTTL of zero means
// cluster.DefaultCheckTTL.
func (fc *FakeConsul) Connect(name string, checkTTL time.Duration) *Client {
	if checkTTL == 0 {
		checkTTL = cluster.DefaultCheckTTL
	}
	return &Client{consul: fc, cluster: name, checkTTL: checkTTL}
}

// Incarnation returns the incarnation with which this client has joined, or zero if it has not.
func (c *Client) Incarnation() cluster.Incarnation {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.self.incarnation
}

// Cut makes this client's requests fail until Heal is called. New requests fail immediately, and
// watches in progress fail when they next wake up.
func (c *Client) Cut() { c.setCut(errors.New("connection refused")) }

// Deny makes this client's requests fail with cluster.ErrDenied until Heal is called.
func (c *Client) Deny() { c.setCut(cluster.ErrDenied) }

// Heal ends Cut and Deny.
func (c *Client) Heal() { c.setCut(nil) }

func (c *Client) setCut(err error) {
	c.mu.Lock()
	c.failure = err
	c.mu.Unlock()
	c.consul.mu.Lock()
	defer c.consul.mu.Unlock()
	c.consul.changed()
}

// Stall makes this client's requests hang until Resume is called or their context is done. An
// abandoned request never reaches the server.
func (c *Client) Stall() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stall == nil {
		c.stall = make(chan struct{})
	}
}

// Resume ends Stall.
func (c *Client) Resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stall != nil {
		close(c.stall)
		c.stall = nil
	}
}

// LoseReplies makes this client's next n writes take effect but return an error.
func (c *Client) LoseReplies(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.repliesToLose = n
}

func (c *Client) switches() (stall chan struct{}, cut error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stall, c.failure
}

func (c *Client) replyLost() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.repliesToLose == 0 {
		return false
	}
	c.repliesToLose--
	return true
}

func bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ends := ctx.Deadline(); ends {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// fault wraps a context error or connection error as the error of a call.
func fault(what string, err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, cluster.ErrDenied) || errors.Is(err, cluster.ErrSessionLost) {
		return fmt.Errorf("clustertest: %s: %w", what, err)
	}
	return fmt.Errorf("clustertest: %s: %w: %w", what, cluster.ErrUnreachable, err)
}

// write sends one request that modifies the state. The function carryOut runs with the
// FakeConsul's mutex held, possibly long after write has failed, so read the results of carryOut
// only if write succeeds.
func (c *Client) write(ctx context.Context, what string, carryOut func(now time.Time) error) error {
	return c.request(ctx, what, logged, carryOut)
}

// request is like write for a request that may have another use of the disk.
func (c *Client) request(ctx context.Context, what string, use diskUse, carryOut func(now time.Time) error) error {
	var err error
	sent := func() { err = carryOut(time.Now()) }
	if failed := c.send(ctx, sendOptions{mayBeLate: true, use: use}, sent); failed != nil {
		return fault(what, failed)
	}
	if c.replyLost() {
		return fault(what, errors.New("reply lost"))
	}
	return err
}

// sendOptions describes a request.
type sendOptions struct {
	mayBeLate bool // the request may still be executed after the caller has abandoned it
	counted   bool // the request has already been counted in Requests
	use       diskUse
}

// send executes a request as soon as no injected fault blocks it.
func (c *Client) send(ctx context.Context, a sendOptions, carryOut func()) error {
	if !wake.After(c.consul.Latency, ctx.Done()) {
		return ctx.Err()
	}
	for {
		stall, cut := c.switches()
		if cut != nil {
			return cut
		}
		if stall == nil {
			break
		}
		if err := wait(ctx, stall); err != nil {
			return err
		}
	}
	fc := c.consul
	fc.mu.Lock()
	for fc.stall != nil {
		stall := fc.stall
		fc.mu.Unlock()
		err := wait(ctx, stall)
		fc.mu.Lock()
		if err != nil {
			if a.mayBeLate && fc.stall == stall {
				fc.abandoned = append(fc.abandoned, carryOut)
			}
			fc.mu.Unlock()
			return err
		}
	}
	defer fc.mu.Unlock()
	if !a.counted {
		fc.requests++
	}
	if fc.down {
		return errors.New("connection refused")
	}
	return fc.execute(ctx, a.use, carryOut)
}

// watch waits until the index exceeds w.Index, and then calls the function "read".
func (c *Client) watch(ctx context.Context, what string, w cluster.Watch, index func() uint64, read func()) (uint64, bool, error) {
	wait := min(max(w.Wait, 0), cluster.MaxWait)
	ctx, cancel := context.WithTimeout(ctx, wait+timeout)
	defer cancel()
	deadline := time.Now().Add(wait)
	for life := -1; ; {
		var (
			now, due time.Time
			changes  chan struct{}
			at       uint64
			done     bool
		)
		check := func() {
			if life < 0 {
				life = c.consul.generation
			}
			now, at, changes = time.Now(), index(), c.consul.changes
			due, _ = c.consul.next()
			if done = at > w.Index || w.Index == 0 || wait == 0 || life != c.consul.generation || !now.Before(deadline); done {
				read()
			}
		}
		if err := c.send(ctx, sendOptions{counted: life >= 0}, check); err != nil {
			return 0, false, fault(what, err)
		}
		if done {
			return at, at < w.Index, nil
		}
		until := deadline
		if due.After(now) && due.Before(until) {
			until = due
		}
		if !wake.AfterOrSignal(until.Sub(now), changes, ctx.Done()) {
			return 0, false, fault(what, ctx.Err())
		}
	}
}

func wait(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
