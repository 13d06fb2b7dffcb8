package node_test

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// A mover is the client workload on one key while the key's shard moves. The workload adds to a
// counter, reads the counter, holds a lock and waits for that lock.
type mover struct {
	w       *moveWorld
	key     string
	count   atomic.Int64 // number of acknowledged adds
	longest time.Duration
	pause   time.Duration // maximum delay between two calls; 0 means defaultPause
	// If forgets is set, the count may restart from zero when a node is lost. Such restarts are
	// counted in mover.lost.
	forgets bool
	lost    int
}

// defaultPause decides the cost of the tests, because the calls take most of their CPU time.
var defaultPause = tier.Size(100*time.Millisecond, 20*time.Millisecond)

func (m *mover) wait() {
	time.Sleep(time.Duration(m.w.n(int(cmp.Or(m.pause, defaultPause)))))
}

// until calls the given function repeatedly until the function succeeds or ctx ends, and
// returns the total time that the calls took.
func (m *mover) until(ctx context.Context, try func() error) time.Duration {
	began := m.w.clock()
	for try() != nil && ctx.Err() == nil {
		pause := time.Millisecond
		if m.w.clock()-began > 100*time.Millisecond { // a node has crashed
			pause = 10 * time.Millisecond
		}
		time.Sleep(pause)
	}
	return m.w.clock() - began
}

// add increments the counter repeatedly, one call at a time. The value in each reply must include
// exactly that increment and all earlier increments.
func (m *mover) add(ctx context.Context) {
	for i, first := int64(1), int64(0); ctx.Err() == nil; i++ {
		c := handles.NewCounter(m.w, m.key).IdempotencyKey(strconv.FormatInt(i, 10))
		took := m.until(ctx, func() error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // the node may be frozen
			defer cancel()
			value, err := c.Add(ctx, 1)
			if err != nil {
				return err
			}
			if m.forgets && value == 1 && i > first+1 {
				first, m.lost = i-1, m.lost+1
			}
			if value != i-first {
				m.w.Errorf("%s: the %dth Add was answered with %d", m.key, i-first, value)
			}
			m.count.Store(i)
			return nil
		})
		m.longest = max(m.longest, took)
		m.wait()
	}
}

// read checks that each read sees every add that was acknowledged before the read started.
func (m *mover) read(ctx context.Context) {
	for ctx.Err() == nil {
		before := m.count.Load()
		if value, err := handles.NewCounter(m.w, m.key).Get(ctx); err == nil && value < before {
			m.w.Errorf("%s: read as %d after %d", m.key, value, before)
		}
		m.wait()
	}
}

// lock holds a lock while another client waits for the lock. The returned function releases
// the lock.
func (m *mover) lock(ctx context.Context) (release func()) {
	l := handles.NewLock(m.w, "{"+m.key+"}lock")
	var held handles.LockGrant
	m.until(ctx, func() (err error) {
		held, err = l.Grant(ctx, handles.LockOptions{Owner: "holder", TTL: 2 * time.Hour, Wait: -1})
		return err
	})
	next := make(chan handles.LockGrant, 1)
	go m.until(ctx, func() error {
		got, err := l.Grant(ctx, handles.LockOptions{Owner: "next", TTL: 2 * time.Hour, Wait: 2 * time.Hour})
		if err == nil {
			next <- got
		}
		return err
	})
	return func() {
		select {
		case got := <-next:
			m.w.Errorf("%s: the lock was held by two: %+v, %+v", m.key, held, got)
		default:
		}
		m.until(ctx, func() error {
			err := l.Release(ctx, held.Token)
			if errors.Is(err, failure.NotHolder) {
				m.w.Errorf("%s: the lock was lost", m.key)
				return nil
			}
			return err
		})
		if m.w.Failed() {
			return
		}
		if got := <-next; got.Token <= held.Token {
			m.w.Errorf("%s: the token %d follows %d", m.key, got.Token, held.Token)
		}
	}
}
