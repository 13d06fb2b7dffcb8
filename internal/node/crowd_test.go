package node_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/memnet"
)

var (
	awaitNote = grains.Write[time.Duration, string]("Note", "Await").Waits()
	// writeNote has a slow handler, so it needs a number for blocking calls too.
	writeNote = grains.Write[string, bool]("Note", "Write")
)

func noteKind() *grains.Kind {
	return grains.New("Note",
		grains.OnWrite(awaitNote, func(text *string, t *grains.Turn, d time.Duration) (string, error) {
			if *text == "" {
				return "", t.Wait("", d)
			}
			return *text, nil
		}),
		grains.OnWrite(writeNote, func(text *string, _ *grains.SlowTurn, in string) (bool, error) {
			*text = in
			return true, nil
		}))
}

// crowdRig is a node with one shard, and a client of it.
type crowdRig struct {
	t     *testing.T
	node  *node.Node
	store *faultstore.Store
	c     *client.Client
	all   sync.WaitGroup
}

func runCrowd(t *testing.T, name string, o client.Options, test func(*testing.T, *crowdRig)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			network := memnet.New(1, time.Millisecond)
			r := &crowdRig{t: t, store: faultstore.Durable(1)}
			r.node, _ = openServedIn(t, network, node.Config{Shards: 1, Kinds: []*grains.Kind{noteKind()}}, node.Environment{Store: r.store})
			o.Dial = network.Host("10.0.0.3").Dial
			var err error
			if r.c, err = client.DialWith(t.Context(), r.node.GRPCAddr(), o); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				r.c.Close()
				r.all.Wait()
			})
			test(t, r)
		})
	})
}

// hold takes a lock on the node, and returns a function that releases it.
func (r *crowdRig) hold(key string) (release func()) {
	lock := handles.NewLock(r.node, key)
	g, err := lock.Grant(r.t.Context(), handles.LockOptions{TTL: time.Hour})
	if err != nil {
		r.t.Fatal(err)
	}
	return func() {
		if err := lock.Release(r.t.Context(), g.Token); err != nil {
			r.t.Error(err)
		}
	}
}

// start makes n calls, and lets them wait for longer than the client's patience. The result counts those that have succeeded.
func (r *crowdRig) start(n int, call func(ctx context.Context, i int) error) *atomic.Int64 {
	served := new(atomic.Int64)
	for i := range n {
		r.all.Go(func() {
			if call(r.t.Context(), i) == nil {
				served.Add(1)
			}
		})
	}
	time.Sleep(12 * time.Second)
	return served
}

// want checks that a call ends with the given error, which may be nil, and no more than two seconds after it is due.
func (r *crowdRig) want(name string, due time.Duration, want error, call func(context.Context) error) {
	r.t.Helper()
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	defer time.AfterFunc(due+2*time.Second, cancel).Stop()
	began := time.Now()
	if err := call(ctx); !errors.Is(err, want) || time.Since(began) < due-10*time.Millisecond {
		r.t.Errorf("%s: got %v after %v, want %v after %v", name, err, time.Since(began), want, due)
	}
}

// lockOnce returns a call that acquires a lock and releases it.
func (r *crowdRig) lockOnce(key string, o handles.LockOptions) func(context.Context) error {
	return func(ctx context.Context) error {
		lease, err := r.c.Lock(key).Acquire(ctx, o)
		if err != nil {
			return err
		}
		return lease.Release(ctx)
	}
}

func (r *crowdRig) write(key, text string) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := writeNote.Call(ctx, r.c, key, text)
		return err
	}
}

func TestCrowdOfOneClientIsServed(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]client.Options{"stream": {}, "unary": {Unary: true}} {
		runCrowd(t, name, o, func(t *testing.T, r *crowdRig) {
			t.Helper()
			const waiters = 5000
			release := r.hold("k")
			served := r.start(waiters, func(ctx context.Context, _ int) error {
				return r.lockOnce("k", handles.LockOptions{TTL: 4 * time.Second})(ctx)
			})
			r.want("a free lock", 0, nil, r.lockOnce("free", handles.LockOptions{}))
			r.want("a limited wait", 3*time.Second, failure.ConditionFailed, r.lockOnce("k", handles.LockOptions{Wait: 3 * time.Second}))
			release()
			for i := 0; i < 120 && served.Load() < waiters; i++ {
				time.Sleep(time.Second)
			}
			if served.Load() != waiters {
				t.Errorf("%d of %d waiters have had the lock", served.Load(), waiters)
			}
		})
	}
}

func TestOtherCallsPassACrowd(t *testing.T) {
	t.Parallel()
	lock := func(ctx context.Context, r *crowdRig, key string) error {
		return r.lockOnce(key, handles.LockOptions{})(ctx)
	}
	note := func(ctx context.Context, r *crowdRig, key string) error {
		_, err := awaitNote.Call(ctx, r.c, key, time.Hour)
		return err
	}
	for name, tt := range map[string]struct {
		wait func(context.Context, *crowdRig, string) error
		keys int
	}{"one lock": {lock, 1}, "many locks": {lock, 1100}, "one grain": {note, 1}, "many grains": {note, 1100}} {
		runCrowd(t, name, client.Options{}, func(_ *testing.T, r *crowdRig) {
			for i := range tt.keys {
				r.hold(fmt.Sprint(i))
			}
			r.start(1100, func(ctx context.Context, i int) error { return tt.wait(ctx, r, fmt.Sprint(i%tt.keys)) })
			release := r.hold("other")
			r.want("a limited wait", 3*time.Second, failure.ConditionFailed, r.lockOnce("other", handles.LockOptions{Wait: 3 * time.Second}))
			time.AfterFunc(5*time.Second, release)
			r.want("a lock that becomes free", 5*time.Second, nil, r.lockOnce("other", handles.LockOptions{}))
			for range 40 {
				r.want("a free semaphore", 0, nil, r.lockOnce("free", handles.LockOptions{Permits: 2}))
				r.want("a slow call", 0, nil, r.write("other", "text"))
			}
			r.want("a slow call to the awaited grain", 0, nil, r.write("0", "text"))
		})
	}
}

// The replies do not fit into the session at once, so most calls are refused at first.
func TestLongWaitsWithLargeReplies(t *testing.T) {
	t.Parallel()
	runCrowd(t, "stream", client.Options{}, func(t *testing.T, r *crowdRig) {
		t.Helper()
		const waiters = 1100
		served := r.start(waiters, func(ctx context.Context, _ int) error {
			_, err := awaitNote.Call(ctx, r.c, "k", time.Hour)
			return err
		})
		r.want("the write", 0, nil, r.write("k", strings.Repeat("x", 32<<10)))
		time.Sleep(time.Minute)
		if served.Load() != waiters || r.c.Stats().Retries == 0 {
			t.Errorf("%d of %d calls have succeeded, with %d retries", served.Load(), waiters, r.c.Stats().Retries)
		}
	})
}

func TestWaitEndsOnAFullDisk(t *testing.T) {
	t.Parallel()
	runCrowd(t, "stream", client.Options{}, func(t *testing.T, r *crowdRig) {
		t.Helper()
		r.want("the first write", 0, nil, r.write("other", "text"))
		r.store.OnCommit(faultstore.Refuse)
		defer r.store.OnCommit(nil)
		ctx, cancel := context.WithCancel(t.Context())
		defer time.AfterFunc(2*time.Minute, cancel).Stop()
		if _, err := awaitNote.Call(ctx, r.c, "k", 15*time.Second); !errors.Is(err, failure.Overloaded) {
			t.Errorf("got %v, want OVERLOADED", err)
		}
	})
}
