package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// These timeouts limit how long the calls for one key are retried. Before the load, the timeout is
// short, so that the run soon gives up on an unresponsive target. After the load, the timeout is
// long enough for the target to restart.
const (
	retryTimeoutBefore = 3 * time.Second
	retryTimeoutAfter  = 30 * time.Second
	readTimeout        = 10 * time.Second
	firstBackoff       = 10 * time.Millisecond
	lastBackoff        = time.Second
)

// ErrKeysUsed is returned if a workload needs unused keys, but keys with the run's prefix are in
// use.
var ErrKeysUsed = errors.New("bench: keys under this prefix are already in use")

// sweep calls f concurrently for the keys 0 to n-1, and stops at the first error. sweep reports
// progress about once per second.
func (g *generator) sweep(ctx context.Context, n int, phase string, f func(ctx context.Context, k int) error) error {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.CheckTimeout)
	defer cancel()
	var next, done atomic.Int64
	var all sync.WaitGroup
	var once sync.Once
	var first error
	defer g.report(func() Progress {
		return Progress{Phase: phase, Done: float64(done.Load()) / float64(max(n, 1))}
	})()
	for range min(g.cfg.Concurrency, n) {
		all.Go(func() {
			for k := next.Add(1) - 1; k < int64(n) && ctx.Err() == nil; k = next.Add(1) - 1 {
				if err := f(ctx, int(k)); err != nil {
					once.Do(func() { first = err })
					cancel()
					return
				}
				done.Add(1)
			}
		})
	}
	all.Wait()
	if first == nil && done.Load() < int64(n) {
		first = context.Cause(ctx)
	}
	return first
}

// report calls Config.Progress immediately and then once per second, until the returned function
// is called. That function waits for the reporting goroutine to exit.
func (g *generator) report(state func() Progress) (stop func()) {
	if g.cfg.Progress == nil {
		return func() {}
	}
	quit := make(chan struct{})
	var done sync.WaitGroup
	done.Go(func() {
		ticks := time.NewTicker(time.Second)
		defer ticks.Stop()
		for {
			g.cfg.Progress(state())
			select {
			case <-ticks.C:
			case <-quit:
				return
			}
		}
	})
	return func() {
		close(quit)
		done.Wait()
	}
}

// prepare reads every key, and initializes the keys that need a value.
func (g *generator) prepare(ctx context.Context) error {
	switch {
	case g.cfg.mix != nil:
		return g.tryCalls(ctx)
	case g.entries != nil:
		return g.prepareEntries(ctx)
	case g.locks != nil:
		return g.prepareLocks(ctx)
	}
	if g.cfg.workload.fresh {
		v, err := g.read(ctx, 0, retryTimeoutBefore)
		if err == nil && v != 0 {
			err = fmt.Errorf("%w: %s is %d", ErrKeysUsed, g.keys.name(0), v)
		}
		return err
	}
	if g.cfg.workload.prefill {
		g.ledger.filled = make([]bool, g.cfg.Keys)
	}
	return g.sweep(ctx, g.cfg.Keys, "prepare", func(ctx context.Context, k int) error {
		v, err := g.read(ctx, k, retryTimeoutBefore)
		if err != nil {
			return err
		}
		g.ledger.open(k, v)
		if g.cfg.workload.prefill && v == 0 {
			return g.fill(ctx, k)
		}
		return nil
	})
}

// fill sets key k to a value that no other key has, unless another client has just given it a value.
func (g *generator) fill(ctx context.Context, k int) error {
	var value int64
	err := retry(ctx, retryTimeoutBefore, func(ctx context.Context) (err error) {
		value, g.ledger.filled[k], err = handles.NewCounter(g.cfg.Target, g.keys.name(k)).CompareAndSet(ctx, 0, int64(k)+1)
		return err
	})
	if err != nil {
		return fmt.Errorf("bench: setting %s: %w", g.keys.name(k), err)
	}
	g.ledger.open(k, value)
	return nil
}

// verify reads every key back and compares the key's value with the ledger.
func (g *generator) verify(ctx context.Context) (t tally, unread int, err error) {
	switch {
	case g.entries != nil:
		return g.verifyEntries(ctx)
	case g.locks != nil:
		return g.verifyLocks(ctx)
	}
	n := g.used()
	after, read := make([]int64, n), make([]bool, n)
	err = g.sweep(ctx, n, "check", func(ctx context.Context, k int) error {
		v, err := g.read(ctx, k, retryTimeoutAfter)
		if err != nil {
			return err
		}
		after[k], read[k] = v, true
		return nil
	})
	g.own = make([]int64, n)
	for k := range n {
		before, acked, unknown := g.ledger.key(k)
		if !read[k] {
			t.acked += acked
			unread++
			continue
		}
		t.compare(before, acked, unknown, after[k])
		if g.ledger.owns(k, after[k]) {
			g.own[k] = after[k]
		}
	}
	if g.cfg.workload.oneKey && err == nil {
		g.checkedAll = findRepeats(g.ledger.before[0], g.workers, g.broken)
	}
	return t, unread, err
}

// read returns the value of key k, and retries temporary failures until timeout.
func (g *generator) read(ctx context.Context, k int, timeout time.Duration) (int64, error) {
	key := g.keys.name(k)
	if !g.cfg.workload.grains {
		return readKey(ctx, key, timeout, handles.NewCounter(g.cfg.Target, key).Get)
	}
	return readKey(ctx, key, timeout, func(ctx context.Context) (int64, error) {
		sum, err := grainGet.Call(ctx, g.cfg.Target, key, nil)
		return sum.GetValue(), lacksKind(err)
	})
}

// readKey retries get until the timeout, and names the key in its error.
func readKey[V any](ctx context.Context, key string, timeout time.Duration, get func(context.Context) (V, error)) (value V, err error) {
	err = retry(ctx, timeout, func(ctx context.Context) (err error) {
		value, err = get(ctx)
		return err
	})
	if err != nil {
		return value, fmt.Errorf("bench: reading %s: %w", key, err)
	}
	return value, nil
}

// retry calls f until it succeeds, fails permanently, or timeout has passed.
func retry(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	end := time.Now().Add(timeout)
	pauses := backoff.New(firstBackoff, lastBackoff)
	for {
		err := attempt(ctx, f)
		pause := pauses.Next()
		var refused *failure.Error
		switch {
		case err == nil, ctx.Err() != nil, time.Now().Add(pause).After(end):
			return err
		case errors.As(err, &refused) && refused.Outcome() == failure.NotDone && !refused.Retryable():
			return err
		}
		if !wake.After(pause, ctx.Done()) {
			return err
		}
	}
}

func attempt(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return f(ctx)
}
