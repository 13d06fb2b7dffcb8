package grains_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
)

var (
	// This is the task of the kind Script. If its request is "deaf", the task ignores its context.
	errand = grains.NewTask[string, string]("Script", "Errand")
	// linger has a slow handler that keeps its grain busy until the test closes
	// errands.release.
	linger = grains.Write[string, int]("Script", "Linger")
)

// errands runs the kind Script in a synctest bubble, with a task whose attempts the test
// controls.
type errands struct {
	*rig
	stepper

	cfg     actors.Config
	store   *faultstore.Store
	release chan struct{}
	// If this flag is set, the kind lacks the task, as it would in an older program.
	unbound bool

	lock     sync.Mutex
	attempts []*errandAttempt // the attempts that the test has not taken yet
	results  []grains.Result[string, string]
	// If this function is not nil, it runs before a result is recorded, and may fail the turn.
	done func(t *grains.Turn) error
}

// errandAttempt is a running attempt. It waits for the test to send it a function, and returns
// that function's results.
type errandAttempt struct {
	*grains.TaskTurn

	in  string
	end chan func() (string, error)
}

func (a *errandAttempt) returns(reply string, err error) {
	a.end <- func() (string, error) { return reply, err }
	synctest.Wait()
}

// starts returns a step that starts the task.
func starts(in string, options ...grains.SendOption) func(*grains.Turn) error {
	return func(t *grains.Turn) error {
		errand.Start(t, in, options...)
		return nil
	}
}

// newErrands starts a runtime. Besides the given steps, the kind has the steps "start", "start
// deaf", "cancel" and "delete", which use the name "x".
func newErrands(t *testing.T, cfg actors.Config, more steps) *errands {
	t.Helper()
	if cfg.Store == nil {
		cfg.Store = newStore()
	}
	e := &errands{cfg: cfg, store: faultstore.WrapAs(cfg.Store, true), release: make(chan struct{})}
	e.cfg.Store, e.cfg.Invoker = e.store, e
	e.steps = steps{
		"start": starts("in", grains.Named("x")), "start deaf": starts("deaf", grains.Named("x")),
		"cancel": func(t *grains.Turn) error { t.Cancel("x"); return nil },
		"delete": func(t *grains.Turn) error { t.DeleteAndCancel(); return nil },
	}
	maps.Copy(e.steps, more)
	e.open(t)
	t.Cleanup(func() { close(e.release) })
	return e
}

func (e *errands) open(t *testing.T) {
	t.Helper()
	parts := []grains.Part[int]{grains.OnWrite(linger, func(*int, *grains.SlowTurn, string) (int, error) {
		<-e.release
		return 0, nil
	})}
	if e.unbound {
		parts = append(parts, grains.OnTask(grains.NewTask[string, string]("Script", "Other"), e.attempt, e.receive))
	} else {
		parts = append(parts, grains.OnTask(errand, e.attempt, e.receive))
	}
	e.rig = newRigWith(t, e.cfg, e.kind(parts...))
	for shard := uint32(1); shard < e.store.Info().Shards; shard++ {
		if err := e.rt.Activate(t.Context(), []actors.Claim{{Shard: shard, Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Wait()
}

// restart stops the runtime in an orderly way, and starts another on the same store.
func (e *errands) restart() {
	e.stop()
	e.open(e.t)
}

func (e *errands) crash() {
	e.rt.LosePower()
	synctest.Wait()
}

func (e *errands) attempt(t *grains.TaskTurn, in string) (string, error) {
	a := &errandAttempt{t, in, make(chan func() (string, error), 1)}
	e.lock.Lock()
	e.attempts = append(e.attempts, a)
	e.lock.Unlock()
	ended := t.Done()
	if in == "deaf" {
		ended = e.release
	}
	select {
	case end := <-a.end:
		return end()
	case <-ended:
		return "", t.Err()
	}
}

func (e *errands) receive(turns *int, t *grains.Turn, r grains.Result[string, string]) error {
	e.lock.Lock()
	defer e.lock.Unlock()
	if e.done != nil {
		if err := e.done(t); err != nil {
			return err
		}
	}
	*turns++
	e.results = append(e.results, r)
	return nil
}

// onResult sets the function that runs before a result is recorded.
func (e *errands) onResult(done func(*grains.Turn) error) {
	e.lock.Lock()
	defer e.lock.Unlock()
	e.done = done
}

// forgetResults discards the results that have been recorded.
func (e *errands) forgetResults() {
	e.lock.Lock()
	defer e.lock.Unlock()
	e.results = nil
}

// Invoke implements handles.Invoker.
func (e *errands) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := e.rt.Invoke(ctx, keyspace.Shard(op.Key, e.store.Info().Shards), &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, ReadOnly: !op.Method.Write,
		IdempotencyKey: op.IdempotencyKey, KeptFor: op.KeptFor, Info: op.Info, Command: op.Request, Reply: op.Reply,
	})
	return err
}

// started returns the attempts that have started since the last call.
func (e *errands) started() []*errandAttempt {
	synctest.Wait()
	e.lock.Lock()
	defer e.lock.Unlock()
	all := e.attempts
	e.attempts = nil
	return all
}

// wantAttempt returns the only attempt that has started since the last check, which must have the
// given number.
func (e *errands) wantAttempt(number int) *errandAttempt {
	e.t.Helper()
	all := e.started()
	if len(all) != 1 {
		e.t.Fatalf("%d attempts have started, want only attempt %d", len(all), number)
	}
	if all[0].Attempt() != number {
		e.t.Fatalf("attempt %d has started, want attempt %d", all[0].Attempt(), number)
	}
	return all[0]
}

func (e *errands) wantNoAttempt() {
	e.t.Helper()
	if all := e.started(); len(all) > 0 {
		e.t.Fatalf("attempt %d has started, want none", all[0].Attempt())
	}
}

// wantResults checks all results so far. A result is described by its reply, by the name of its
// refusal, or by the reason of its error.
func (e *errands) wantResults(want ...string) {
	e.t.Helper()
	synctest.Wait()
	e.lock.Lock()
	defer e.lock.Unlock()
	var got []string
	for _, r := range e.results {
		switch why, _ := errors.AsType[*failure.Error](r.Err); {
		case why == nil:
			got = append(got, r.Reply)
		case why.Refusal() != "":
			got = append(got, string(why.Refusal()))
		default:
			got = append(got, why.Reason.String())
		}
	}
	if !slices.Equal(got, want) {
		e.t.Errorf("the grain has received the results %q, want %q", got, want)
	}
}

// wantStatus checks the statuses of the pending messages of the grain k.
func (e *errands) wantStatus(want ...string) {
	e.t.Helper()
	var got []string
	for _, m := range e.messages("Script", "k") {
		got = append(got, m.Status)
	}
	if !slices.Equal(got, want) {
		e.t.Errorf("the pending messages have the statuses %q, want %q", got, want)
	}
}

// wantNoRecords checks that the store holds no message, task or timer of a message.
func (e *errands) wantNoRecords() {
	e.t.Helper()
	synctest.Wait()
	err := e.store.Scan(e.t.Context(), 0, []byte("m"), []byte("u"), func(key, _ []byte) bool {
		if key[0] == 'm' || key[0] == 'p' || key[0] == 'q' || key[0] == 't' && key[9] == 'm' {
			e.t.Errorf("the store still has the record %q", key)
		}
		return true
	})
	if err != nil {
		e.t.Fatal(err)
	}
}

// keysOfShard returns n keys that belong to the given shard.
func keysOfShard(shard, shards uint32, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint("k", i); keyspace.Shard(key, shards) == shard {
			keys = append(keys, key)
		}
	}
	return keys
}
