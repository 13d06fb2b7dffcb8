package crash

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// groupCount is the number of key groups.
const groupCount = 4

// groups is a workload of transactions and single operations on the same keys. All keys of a
// group share one history. That history must be linearizable, with each transaction as one atomic
// step.
type groups struct{ *histories }

func groupKey(tag string, kind groupKind, i int) string {
	return fmt.Sprintf("{%s}%s%d", tag, kind, i)
}

// groupWorker is one worker of the groups workload.
type groupWorker struct {
	*groups
	r      *rand.Rand
	client *client.Client
	name   string
	n      int
	// The latest version that the worker has read or written, by key.
	seen map[string]uint64
}

// work implements workload.
func (h *groups) work(i int, r *rand.Rand) {
	w := &groupWorker{groups: h, r: r, name: strconv.Itoa(i), seen: make(map[string]uint64)}
	for w.n = range historyOps {
		w.client = h.simulation.clients[i%simClients].Load()
		ctx, cancel := h.patience(r)
		tag := "g" + strconv.Itoa(r.IntN(groupCount))
		switch r.IntN(6) {
		case 0:
			w.counter(ctx, tag)
		case 1:
			w.entry(ctx, tag)
		case 2:
			w.lock(ctx, tag)
		default:
			w.transaction(ctx, tag, 0)
		}
		cancel()
		pauseFor(time.Duration(r.IntN(60)) * time.Millisecond)
	}
}

// text returns a unique value.
func (w *groupWorker) text() string { return fmt.Sprintf("%s.%d.%d", w.name, w.n, w.r.Uint32()) }

// record adds a step to the history. If the step failed because of a condition or a bound,
// that failure is recorded as the step's result, which the model checks.
func (w *groupWorker) record(tag string, call int64, s groupStep, err error) {
	end := w.tick()
	switch place := placeOf(err); {
	case err == nil:
	case errors.Is(err, failure.ConditionFailed):
		s.condition = place
	case errors.Is(err, failure.Limit):
		s.operation = place
	case failure.OutcomeOf(err) == failure.NotDone:
		return
	default:
		s.unknown, end = true, math.MaxInt64
	}
	if s.unknown && !s.writes() {
		return
	}
	w.add(tag, call, end, s)
}

func (s groupStep) writes() bool {
	for _, o := range s.operations {
		if o.name != "get" {
			return true
		}
	}
	return false
}

// placeOf returns the 1-based position of the condition or operation that caused a transaction's
// error, or 0 if err is nil.
func placeOf(err error) int {
	if err == nil {
		return 0
	}
	_, rest, _ := strings.Cut(err.Error(), "[")
	digits, _, _ := strings.Cut(rest, "]")
	n, bad := strconv.Atoi(digits)
	if bad != nil {
		return -1 // matches no position
	}
	return n + 1
}

// single records an operation outside a transaction.
func (w *groupWorker) single(tag string, kind groupKind, key int, call int64, s step, err error) {
	w.record(tag, call, groupStep{operations: []groupOperation{{kind: kind, key: key, step: s}}}, err)
}

func (w *groupWorker) counter(ctx context.Context, tag string) {
	i := w.r.IntN(groupKeys)
	counter, call := w.client.Counter(groupKey(tag, ofCounter, i)), w.tick()
	var s step
	var err error
	switch w.r.IntN(4) {
	case 0:
		s.name, s.delta = "add", 1+w.r.Int64N(5)
		s.value, err = counter.Add(ctx, s.delta)
	case 1:
		s.name = "cas"
		s.was = w.r.Int64N(20)
		s.value = w.r.Int64N(20)
		_, s.swapped, err = counter.CompareAndSet(ctx, s.was, s.value)
	default:
		s.name = "get"
		s.value, err = counter.Get(ctx)
	}
	w.single(tag, ofCounter, i, call, s, err)
}

func (w *groupWorker) entry(ctx context.Context, tag string) {
	i := w.r.IntN(groupKeys)
	key := groupKey(tag, ofEntry, i)
	entry, call := w.client.Map(key), w.tick()
	s := step{name: "get", text: w.text()}
	var err error
	switch w.r.IntN(5) {
	case 0:
		s.name = "put"
		s.version, err = entry.Put(ctx, []byte(s.text), handles.PutOptions{})
	case 1:
		s.name = "delete"
		_, err = entry.Delete(ctx)
	case 2:
		s.name, s.expect = "cas", w.seen[key]
		s.version, s.swapped, err = entry.CompareAndSwap(ctx, s.expect, []byte(s.text))
	default:
		var read handles.MapValue
		read, err = entry.Get(ctx)
		s.text, s.version = string(read.Value), read.Version
	}
	w.single(tag, ofEntry, i, call, s, err)
	if err == nil && s.version != 0 {
		w.seen[key] = s.version
	}
}

// lock tries to acquire a lock, runs a transaction while holding the lock, and releases the
// lock. Sometimes the worker then runs another transaction with the stale token.
func (w *groupWorker) lock(ctx context.Context, tag string) {
	lock, owner, call := w.client.Lock(groupKey(tag, ofLock, 0)), w.text(), w.tick()
	g, err := lock.Grant(ctx, handles.LockOptions{Owner: owner, TTL: 24 * time.Hour, Wait: -1})
	w.single(tag, ofLock, 0, call, step{name: "try", owner: owner, token: g.Token, held: g.Held}, err)
	switch {
	case err != nil && failure.OutcomeOf(err) == failure.NotDone, err == nil && !g.Held:
		w.look(ctx, lock, tag)
		return
	case err == nil:
		w.transaction(ctx, tag, g.Token)
		pauseFor(time.Duration(w.r.IntN(80)) * time.Millisecond)
	}
	w.release(lock, tag, owner, g.Token)
	if g.Token != 0 && w.r.IntN(2) == 0 {
		w.transaction(ctx, tag, g.Token)
	}
}

// release releases a lock that the given owner may be holding, and retries until the outcome
// is known.
func (w *groupWorker) release(lock handles.Lock, tag, owner string, token uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), patient)
	defer cancel()
	for ctx.Err() == nil {
		call, release := w.tick(), func() error { return lock.Release(ctx, token) }
		if token == 0 {
			release = func() error { return lock.ReleaseOwner(ctx, owner) }
		}
		err := release()
		s := step{name: "release", owner: owner, token: token, held: err == nil}
		known := err == nil || errors.Is(err, failure.NotHolder)
		if known {
			err = nil // a valid result, which the model checks
		}
		w.single(tag, ofLock, 0, call, s, err)
		if known {
			return
		}
		pauseFor(20 * time.Millisecond)
	}
	w.note("%s: %s could not be released", tag, owner)
}

func (w *groupWorker) look(ctx context.Context, lock handles.Lock, tag string) {
	call := w.tick()
	info, err := lock.Get(ctx)
	s := step{name: "get"}
	if len(info.Holders) > 0 {
		s.owner, s.token = info.Holders[0].Owner, info.Holders[0].Token
	}
	w.single(tag, ofLock, 0, call, s, err)
}

// transaction commits a random transaction. If token is not 0, the transaction requires the lock
// to be held with that token.
func (w *groupWorker) transaction(ctx context.Context, tag string, token uint64) {
	x := w.client.Txn(tag)
	var s groupStep
	if token != 0 {
		x.IfHeld(handles.Guard{Lock: groupKey(tag, ofLock, 0), Token: token})
		s.conditions = append(s.conditions, groupCondition{kind: ofLock, number: token})
	}
	for range w.r.IntN(3) {
		s.conditions = append(s.conditions, w.condition(x, tag))
	}
	var answers []func(*groupOperation) error
	snapshot := w.r.IntN(4) == 0
	for i := range 2 * groupKeys {
		o, answer := w.operation(x, tag, i, snapshot)
		s.operations, answers = append(s.operations, o), append(answers, answer)
	}
	call := w.tick()
	err := x.Commit(ctx)
	for i, answer := range answers {
		if err != nil {
			break
		}
		if broken := answer(&s.operations[i]); broken != nil {
			w.note("%s: operation %d of a transaction that was done: %v", tag, i, broken)
		}
	}
	w.record(tag, call, s, err)
}

func (w *groupWorker) condition(x *handles.Txn, tag string) (c groupCondition) {
	c = groupCondition{kind: ofCounter, key: w.r.IntN(groupKeys)}
	entry := groupKey(tag, ofEntry, c.key)
	switch w.r.IntN(4) {
	case 0:
		c.kind, c.present = ofEntry, 1
		x.IfPresent(entry)
	case 1:
		c.kind, c.number = ofEntry, w.seen[entry]
		x.IfVersion(entry, c.number)
	default:
		c.is, c.value = handles.Comparison(1+w.r.IntN(6)), w.r.Int64N(25)
		x.IfCounter(groupKey(tag, ofCounter, c.key), c.is, c.value)
	}
	return c
}

// operation adds the ith operation to a transaction, alternating between counters and entries.
// The returned function reads the operation's result. If the argument snapshot is true, the
// operation is a read.
func (w *groupWorker) operation(x *handles.Txn, tag string, i int, snapshot bool) (groupOperation, func(*groupOperation) error) {
	o := groupOperation{kind: ofCounter, key: i / 2}
	if i%2 == 1 {
		o.kind = ofEntry
		return o.onEntry(w, x, groupKey(tag, ofEntry, o.key), snapshot)
	}
	key := groupKey(tag, ofCounter, o.key)
	what := w.r.IntN(4)
	var answer handles.CounterAnswer
	switch {
	case snapshot || what == 0:
		o.name, answer = "get", x.CounterGet(key)
	case what == 1:
		o.name, o.value = "set", w.r.Int64N(20)
		answer = x.CounterSet(key, o.value)
	default:
		o.name = "add"
		o.delta = w.r.Int64N(11) - 4
		o.bounded = what == 3
		o.most = 12
		if !o.bounded {
			answer = x.CounterAdd(key, o.delta)
		} else {
			answer = x.CounterAddBounded(key, o.delta, handles.AddOptions{Max: &o.most})
		}
	}
	return o, func(o *groupOperation) (err error) {
		o.value, err = answer.Value()
		return err
	}
}

func (o groupOperation) onEntry(w *groupWorker, x *handles.Txn, key string, snapshot bool) (groupOperation, func(*groupOperation) error) {
	what := w.r.IntN(4)
	if snapshot || what == 0 {
		o.name = "get"
		answer := x.MapGet(key)
		return o, func(o *groupOperation) error {
			read, err := answer.Value()
			o.text, o.version = string(read.Value), read.Version
			w.seen[key] = read.Version
			return err
		}
	}
	var answer handles.MapAnswer
	if what == 1 {
		o.name, answer = "delete", x.MapDelete(key)
	} else {
		o.name, o.text = "put", w.text()
		answer = x.MapPut(key, []byte(o.text), handles.PutOptions{})
	}
	return o, func(o *groupOperation) error {
		version, err := answer.Version()
		if o.name == "put" {
			o.version, w.seen[key] = version, version
		}
		return err
	}
}

// judge checks that the histories are linearizable.
func (h *groups) judge(t *testing.T) (wrong []string) {
	t.Helper()
	for tag, steps := range h.steps {
		model := modelOf(groupState{}, groupModel)
		switch porcupine.CheckOperationsTimeout(model, steps, checkTime) {
		case porcupine.Ok:
		case porcupine.Unknown:
			t.Logf("%s: %d steps were not decided in %v", tag, len(steps), checkTime)
		case porcupine.Illegal:
			wrong = append(wrong, h.unexplain(tag))
		}
	}
	return wrong
}

// groupHistory runs a simulation and checks the results that the simulation's clients received.
func groupHistory(t *testing.T, seed uint64, b breaks) (h *groups, wrong []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		calm := seed%2 == 0
		net := faultstream.New(seed, faultstream.Rough())
		if calm {
			net.Calm()
		}
		w := newSimulationOn(t, net, seed, trouble{crashes: 1 + int(seed/2%3), restarts: int(seed / 6 % 2)}, b)
		h = &groups{&histories{simulation: w, strict: calm, steps: make(map[string][]porcupine.Operation)}}
		w.load = h
		wrong = w.run()
	})
	return h, append(wrong, h.judge(t)...)
}

// TestGroupHistories runs transactions and single operations on the same keys, against a node that
// loses power and over a reliable or a faulty network. The history must be linearizable, with each
// transaction as one atomic step.
func TestGroupHistories(t *testing.T) {
	t.Parallel()
	eachSeed(t, tier.Size(12, 40), func(t *testing.T, seed uint64, loud bool) {
		t.Helper()
		h, wrong := groupHistory(t, seed, breaks{})
		if len(wrong) > 0 {
			t.Errorf("%s=%d: %d wrong:\n%s", seeds.Variable, seed, len(wrong), strings.Join(wrong, "\n"))
		}
		h.print(t, loud)
		if seed%20 < 2 {
			t.Logf("seed %d: %s", seed, h.summary())
		}
	})
}

// summary counts the steps by type. The counts reveal a run in which nothing happened.
func (h *groups) summary() string {
	var all, transactions, conditions, operations, unknown int
	for _, steps := range h.steps {
		for _, s := range steps {
			all++
			in, _ := s.Input.(groupStep)
			if len(in.operations) > 1 {
				transactions++
			}
			conditions += btoi(in.condition > 0)
			operations += btoi(in.operation > 0)
			unknown += btoi(in.unknown)
		}
	}
	return fmt.Sprintf("%d steps, %d transactions, %d refused by a condition and %d by an operation, %d of unknown outcome",
		all, transactions, conditions, operations, unknown)
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}
