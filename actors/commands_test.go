package actors_test

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestCommandThatFails checks that a failing command affects no other commands. Its changes are
// undone, while the changes of the other commands stay. A retry gets the same results.
func TestCommandThatFails(t *testing.T) {
	t.Parallel()
	get := &quernv1.LockServiceGetRequest{Key: "{x}a"}
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		for name, row := range map[string]struct {
			bad  *command
			want failure.Reason
		}{
			"panic":          {commandRogue("{x}a", deltaPanics), failure.HandlerFailed},
			"refusal":        {commandRogue("{x}a", deltaRefused), failure.ConditionFailed},
			"garbled reply":  {&command{method: rogueGarble, key: "{x}a", request: &quernv1.LockServiceAcquireRequest{Key: "{x}a"}, reply: &quernv1.LockServiceAcquireResponse{}}, failure.HandlerFailed},
			"no such method": {&command{method: counterGarble, key: "{x}a", request: get, reply: &quernv1.LockServiceGetResponse{}}, failure.UnknownMethod},
		} {
			b := start(withRogue)
			in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
			if err := b.run(in, commandRogue("{x}a", 5), commandAdd("{x}a", 5)); err != nil {
				t.Fatal(err)
			}
			in.Number = 3
			next := commandRogue("{x}a", 0)
			all := []*command{commandRogue("{x}a", 1), commandAdd("{x}a", 1), row.bad, next, commandRogue("{x}a", 1), commandAdd("{x}a", 1)}
			for round := range 2 {
				err := b.run(in, all...)
				if got := valuesOf(all); err != nil || !slices.Equal(got, []int64{6, 6, 0, 6, 7, 7}) || reasonOf(row.bad.err) != row.want {
					t.Errorf("%s, round %d: %v, %v, %v", name, round, got, row.bad.err, err)
				}
				if a, _ := next.reply.(*quernv1.CounterServiceAddResponse); a.GetApplied() != 0 {
					t.Errorf("%s: the next reply has something of another one", name)
				}
				if round == 0 && all[0].left {
					t.Errorf("%s: nothing was run together", name)
				}
			}
		}
	})
}

// TestStateOfACommandThatDoesNotEncode checks that if a state cannot be encoded, all commands that
// changed or read that state fail. The test also checks that those commands' numbers become free
// again, and that the other commands succeed.
func TestStateOfACommandThatDoesNotEncode(t *testing.T) {
	t.Parallel()
	b := &batcher{rig: newRig(t, newFaultStore(), withRogue)}
	in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
	if err := b.run(in, commandRogue("{x}a", 5), commandRogue("{x}b", 5)); err != nil {
		t.Fatal(err)
	}
	in.Number = 3
	for _, spoils := range []bool{true, false} {
		last := int64(1)
		if spoils {
			last = deltaSpoils
		}
		all := []*command{
			commandRogue("{x}b", 1), commandRogue("{x}a", 1), commandRogue("{x}a", deltaRefused), commandRogue("{x}b", deltaRefused), commandRogue("{x}a", last), commandRogue("{x}b", 1),
		}
		if err := b.run(in, all...); err != nil {
			t.Fatal(err)
		}
		want, reasons := []int64{6, 6, 0, 0, 7, 7}, []failure.Reason{0, 0, failure.ConditionFailed, failure.ConditionFailed, 0, 0}
		if spoils {
			want, reasons = []int64{6, 0, 0, 0, 0, 7}, []failure.Reason{0, failure.HandlerFailed, failure.HandlerFailed, failure.ConditionFailed, failure.HandlerFailed, 0}
		}
		for i, c := range all {
			if c.value() != want[i] || reasonOf(c.err) != reasons[i] {
				t.Errorf("spoils %t, command %d: %d, %v; want %d, %v", spoils, i, c.value(), c.err, want[i], reasons[i])
			}
		}
	}
}

// TestCommandsThatAreLeft checks that a batch skips the commands that have to wait or need further
// checks, so that the caller submits those commands separately. The other commands get their
// results.
func TestCommandsThatAreLeft(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start(withLock, withBlob)
		full := invoke.Session{ID: b.mustOpen(t, "{x}")}
		for range 1 + actors.SessionBytes/(64<<10) {
			full.Number++
			if _, err := b.swap("{x}", strings.Repeat("x", 64<<10), full); err != nil {
				t.Fatal(err)
			}
		}
		full.Number++
		closed := b.mustOpen(t, "{x}")
		if err := errors.Join(b.run(invoke.Session{ID: closed, Number: 1}, commandAdd("{x}a", 1)), b.shut("{x}", closed)); err != nil {
			t.Fatal(err)
		}
		in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 5, Settled: 3}
		if err := b.run(in, commandAdd("{x}a", 1)); err != nil {
			t.Fatal(err)
		}
		next := invoke.Session{ID: in.ID, Number: 6, Settled: 3}
		at := func(number uint64) invoke.Session { return invoke.Session{ID: in.ID, Number: number, Settled: 3} }
		add := func(change func(q *quernv1.CounterServiceAddRequest)) *command {
			c := commandAdd("{x}a", 1)
			q, _ := c.request.(*quernv1.CounterServiceAddRequest)
			change(q)
			return c
		}
		of := func(method handles.Method) *command {
			c := commandAdd("{x}a", 1)
			c.method = &method
			return c
		}
		for name, row := range map[string]struct {
			in  invoke.Session
			odd *command
			all bool // the read that follows is left to the caller, too
		}{
			"not in memory":         {next, commandAdd("{x}new", 1), false},
			"no key":                {next, commandAdd("", 1), false},
			"an idempotency key":    {next, add(func(q *quernv1.CounterServiceAddRequest) { q.IdempotencyKey = "i" }), false},
			"a guard":               {next, add(func(q *quernv1.CounterServiceAddRequest) { q.Guard = &quernv1.Guard{Lock: "l", Token: 1} }), false},
			"no such kind":          {next, of(handles.Method{Kind: "none", Procedure: invoke.CounterAdd.Procedure, Write: true}), false},
			"no such procedure":     {next, of(handles.Method{Kind: "counter", Procedure: "/quern.v1.CounterService/None", Write: true}), false},
			"it may wait":           {next, of(*invoke.LockAcquire), false},
			"many keys":             {next, of(*invoke.CounterAddMany), false},
			"a known number":        {at(5), commandAdd("{x}a", 1), false},
			"a settled number":      {at(3), commandAdd("{x}a", 1), false},
			"beyond the window":     {at(4 + actors.SessionWindow), commandAdd("{x}a", 1), false},
			"a session that's full": {full, commandAdd("{x}a", 1), false},
			"a closed session":      {invoke.Session{ID: closed, Number: 2}, commandAdd("{x}a", 1), true},
			"no such session":       {invoke.Session{ID: strings.Repeat("x", 16), Number: 1}, commandAdd("{x}a", 1), true},
		} {
			known := invoke.Session{ID: row.in.ID, Number: 5}
			if row.in.ID != in.ID {
				known.Number = 1
			}
			_ = b.single(known, commandAdd("{x}a", 0)) // stores the session in the memo
			all := []*command{row.odd, commandGet("{x}a")}
			if err := b.together(b.batch(row.in, all), all); err != nil || !all[0].left || all[1].left != row.all {
				t.Errorf("%s: %v, %v, left %t and %t", name, err, all[0].err, all[0].left, all[1].left)
			}
		}
		for name, change := range map[string]func(c *op.Commands){
			"a request that does not decode": func(c *op.Commands) { c.List[0].Request = []byte{0xff} },
			"too late":                       func(c *op.Commands) { c.Deadline = time.Unix(1, 0) },
		} {
			all := []*command{commandAdd("{x}a", 1)}
			c := b.batch(invoke.Session{}, all)
			change(c)
			if err := b.together(c, all); err != nil || !all[0].left {
				t.Errorf("%s: %v, left %t", name, err, all[0].left)
			}
		}
	})
}

// TestGoexitInACommand calls runtime.Goexit in the handler of a batched command. It checks that
// only that command fails, that the later commands of its shard are left to the caller, that other
// shards run their commands, and that a retry applies each command once.
func TestGoexitInACommand(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start(withRogue)
		in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
		if err := b.run(in, commandRogue("{x}a", 5), commandAdd("{x}a", 5)); err != nil {
			t.Fatal(err)
		}
		if err := b.run(invoke.Session{}, commandAdd("{y}a", 5)); err != nil {
			t.Fatal(err)
		}
		in.Number, in.Settled = 3, 2
		all := []*command{commandRogue("{x}a", 1), commandAdd("{x}a", 1), commandRogue("{x}a", deltaEnds), commandRogue("{x}a", 1)}
		other := commandGet("{y}a")
		c, runner := b.batch(in, append(all, other)), sync.WaitGroup{}
		runner.Go(func() { b.submit(c) })
		runner.Wait()
		done, _ := c.Done.(finishes)
		done.next(len(c.List))
		take(c, append(all, other))
		if got := valuesOf(all[:2]); !slices.Equal(got, []int64{6, 6}) || reasonOf(all[2].err) != failure.HandlerFailed || !all[3].left || other.value() != 5 {
			t.Errorf("got %v, %v, left %t, and %d from the other shard", got, all[2].err, all[3].left, other.value())
		}
		all[2] = commandRogue("{x}a", 1)
		for range 2 {
			if err := b.run(in, all...); err != nil || !slices.Equal(valuesOf(all), []int64{6, 6, 7, 8}) {
				t.Errorf("the repeat: %v, %v", valuesOf(all), err)
			}
		}
	})
}

// TestCommandsWaitForTheirCommit checks that no reply is sent before the commit. If the commit
// fails, the writes fail with the store's reason, the reads see the stored state, and a retry
// applies each write once.
func TestCommandsWaitForTheirCommit(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		status storage.Status
		landed bool
		want   failure.Reason
		sum    int64 // the counter's value after the commit
	}{
		"done":            {storage.Done, true, 0, 7},
		"a full store":    {storage.Refused, false, failure.Overloaded, 5},
		"unclear, lost":   {storage.Unclear, false, failure.OutcomeUnknown, 5},
		"unclear, landed": {storage.Unclear, true, failure.OutcomeUnknown, 7},
	} {
		store := newFaultStore()
		b := &batcher{rig: newRig(t, store)}
		in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
		if err := b.run(in, commandAdd("{x}a", 5)); err != nil {
			t.Fatal(err)
		}
		in.Number = 2
		drainSignals(store.began)
		hold := make(chan struct{})
		store.set(func(f *faultStore) {
			f.hold = hold
			f.verdict = func(storage.Batch) storage.Status { return row.status }
			f.land = func(storage.Batch, storage.Status) bool { return row.landed }
		})
		all := []*command{commandGet("{x}a"), commandAdd("{x}a", 1), commandAdd("{x}a", 1), commandGet("{x}a")}
		ended := begin(func() (int64, error) { return 0, b.run(in, all...) })
		<-store.began
		await(b.rig, "{x}", 1)
		unanswered(t, name, ended)
		store.set(func(f *faultStore) { f.hold, f.verdict = nil, nil })
		close(hold)
		if got := <-ended; got.err != nil || reasonOf(all[1].err) != row.want || reasonOf(all[2].err) != row.want {
			t.Errorf("%s: %v, %v, %v", name, got.err, all[1].err, all[2].err)
		}
		if all[0].err != nil || all[3].err != nil || all[3].value() != row.sum {
			t.Errorf("%s: the reads got %d, %v and %d, %v; want %d", name, all[0].value(), all[0].err, all[3].value(), all[3].err, row.sum)
		}
		if err := b.run(in, all...); err != nil || !slices.Equal(valuesOf(all[1:]), []int64{6, 7, 7}) {
			t.Errorf("%s, the repeat: %v, %v", name, valuesOf(all), err)
		}
	}
}

// TestCommandsAndExpiry checks that a state expires before a command can see the state, even if the
// state's timer has not run yet.
func TestCommandsAndExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newMemory())
		b := &batcher{rig: r}
		expire := &command{
			method: invoke.CounterExpire, key: "{x}a", reply: &quernv1.CounterServiceExpireResponse{},
			request: &quernv1.CounterServiceExpireRequest{Key: "{x}a", Ttl: durationpb.New(time.Second)},
		}
		for round := range int64(30) { // the timer and the batch race, so try many times
			all := []*command{commandAdd("{x}a", 1), commandAdd("{x}b", 1), expire}
			if err := b.run(invoke.Session{}, all...); err != nil || expire.err != nil || !slices.Equal(valuesOf(all[:2]), []int64{1 + min(1, round), 2*round + 1}) {
				t.Fatalf("round %d: %v, %v, %v", round, valuesOf(all[:2]), err, expire.err)
			}
			synctest.Wait() // the shard is idle again
			time.Sleep(time.Second)
			if err := b.run(invoke.Session{}, all[:2]...); err != nil || !slices.Equal(valuesOf(all[:2]), []int64{1, 2*round + 2}) {
				t.Fatalf("round %d, expired: %v, %v", round, valuesOf(all[:2]), err)
			}
		}
		r.stopInBubble(t)
	})
}

// TestCommandsAreWatched checks that watchers see the changes of batches, just as they see the
// changes of single operations.
func TestCommandsAreWatched(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start()
		o := b.observe(t, "{x}a", 0)
		<-o.events
		for sum := int64(3); sum < 30; sum += 3 {
			if err := b.run(invoke.Session{}, commandAdd("{x}a", 1), commandAdd("{x}b", 1), commandAdd("{x}a", 2)); err != nil {
				t.Fatal(err)
			}
			o.until(t, sum)
		}
	})
}

// TestCommandsOfManyClients runs concurrent clients with a low resident limit, and checks that
// each command is applied once.
func TestCommandsOfManyClients(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		const clients, rounds, keys = 6, 60, 40
		first := start(func(c *actors.Config) { c.ResidentLimit = 64 * keys })
		var all sync.WaitGroup
		var together atomic.Int64
		for client := range clients {
			all.Go(func() {
				b := &batcher{rig: first.rig, queued: first.queued}
				in := invoke.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
				for round := range rounds {
					var adds []*command
					for i := range 10 {
						adds = append(adds, commandAdd("{x}"+strconv.Itoa((client+round*7+i*3)%keys), 1))
					}
					for repeat := range 2 {
						if err := b.run(in, adds...); err != nil {
							t.Error(err)
							return
						}
						for _, add := range adds {
							if add.err != nil {
								t.Error(add.err)
								return
							}
							if repeat == 0 && !add.left {
								together.Add(1)
							}
						}
					}
					in.Number += uint64(len(adds))
					in.Settled = in.Number - 1
				}
			})
		}
		all.Wait()
		sum := int64(0)
		for i := range keys {
			got, err := first.counter("{x}" + strconv.Itoa(i)).Get(t.Context())
			if err != nil {
				t.Error(err)
			}
			sum += got
		}
		if sum != clients*rounds*10 {
			t.Errorf("%d adds counted, want %d", sum, clients*rounds*10)
		}
		if together.Load() == 0 {
			t.Error("nothing was run together")
		}
	})
}

// TestCommandsPastALease lets the lease end while replies are waiting for their commit. The
// replies must be withheld, and the writes must report an unknown outcome.
func TestCommandsPastALease(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newLeased(t, store)
	r.serve(t, "a", 1, time.Second)
	b := &batcher{rig: r.rig}
	if err := b.run(invoke.Session{}, commandAdd("a", 1)); err != nil {
		t.Fatal(err)
	}
	drainSignals(store.began)
	hold := make(chan struct{})
	store.set(func(f *faultStore) { f.hold = hold })
	all := []*command{commandAdd("a", 1), commandGet("a")}
	ended := begin(func() (int64, error) { return 0, b.run(invoke.Session{}, all...) })
	<-store.began
	r.clock.set(time.Second)
	store.set(func(f *faultStore) { f.hold = nil })
	close(hold)
	if got := <-ended; got.err != nil || reasonOf(all[0].err) != failure.OutcomeUnknown || reasonOf(all[1].err) != failure.NotOwner {
		t.Errorf("the write got %v, the read %v", all[0].err, all[1].err)
	}
}
