//go:build long

package cluster

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// crowdSize exceeds the number of holders or waiters that fit into one record of a lock.
const crowdSize = 300

// crowds has two locks that are stored in fragments: one with many holders, and one with many waiters.
type crowds struct {
	b            *bank
	held, wanted handles.Lock
	tokens       []uint64 // of the holders
	gate         uint64   // the token of the hold that the waiters wait for
	waiters      sync.WaitGroup

	mu     sync.Mutex
	served []int // the waiters, in the order in which they have got the lock
}

func (b *bank) gatherCrowds() *crowds {
	b.t.Helper()
	c := &crowds{b: b, held: b.client.Lock("many holders"), wanted: b.client.Lock("many waiters")}
	for i := range crowdSize {
		grant, err := c.held.Grant(soon(b.t), handles.LockOptions{Owner: fmt.Sprint(i), Permits: crowdSize, TTL: time.Hour})
		b.check(err)
		c.tokens = append(c.tokens, grant.Token)
	}
	gate, err := c.wanted.Grant(soon(b.t), handles.LockOptions{TTL: time.Hour})
	b.check(err)
	c.gate = gate.Token
	b.t.Cleanup(c.waiters.Wait)
	for i := range crowdSize {
		c.waiters.Go(func() { c.wait(i) })
		c.awaitWaiters(i + 1)
	}
	return c
}

func (c *crowds) wait(number int) {
	ctx := c.b.t.Context()
	grant, err := c.wanted.Grant(ctx, handles.LockOptions{Owner: fmt.Sprint(number), TTL: time.Hour, Wait: time.Hour})
	if err == nil && grant.Held {
		c.mu.Lock()
		c.served = append(c.served, number)
		c.mu.Unlock()
		err = c.wanted.Release(ctx, grant.Token)
	}
	if ctx.Err() == nil && (err != nil || !grant.Held) {
		c.b.t.Errorf("waiter %d got %+v, %v", number, grant, err)
	}
}

func (c *crowds) awaitWaiters(n int) {
	c.b.t.Helper()
	poll.Within(c.b.t, patience, fmt.Sprint("the lock has ", n, " waiters"), func() bool {
		info, err := c.wanted.Get(soon(c.b.t))
		return err == nil && info.Holds == 1 && info.Waiters == n
	})
}

// audit checks that nobody has left or joined the crowds.
func (c *crowds) audit() {
	c.b.t.Helper()
	if info, err := c.held.Get(soon(c.b.t)); err != nil || info.Holds != crowdSize {
		c.b.t.Errorf("the lock has %d holders, %v; want %d", info.Holds, err, crowdSize)
	}
	c.awaitWaiters(crowdSize)
}

// disperse checks that each holder still has its token, and that the waiters get the lock once each, in their order.
func (c *crowds) disperse() {
	c.b.t.Helper()
	for _, token := range c.tokens {
		c.b.check(c.held.Release(soon(c.b.t), token))
	}
	c.b.check(c.wanted.Release(soon(c.b.t), c.gate))
	c.waiters.Wait()
	if len(c.served) != crowdSize || !slices.IsSorted(c.served) {
		c.b.t.Errorf("the waiters have got the lock in the order %v", c.served)
	}
}
