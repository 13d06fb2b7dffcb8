package bench

import (
	"context"
	"errors"
	"math"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// flight is one operation in a worker's round. The worker reuses the flight, including its request
// and reply, in every round until the operation fails.
type flight struct {
	op   handles.Operation
	name *string // points to the key in the request
	key  int
	// The field floor is the highest counter value, and the field version is the highest map
	// version, that had been returned for the key before the operation was sent. In rounds that
	// skip this check, both fields are set to the lowest possible value.
	floor   int64
	version uint64
	// value is the value of a put, including the put's stamp. The field is nil for other
	// operations.
	value []byte
	stamp stamp
	// command is the request of a call to a user's method, and part is that call's index in the mix.
	// The command is nil for other operations.
	command *quernv1.GrainCommand
	part    int
	// check validates and records the reply. It sets op.Err if the reply cannot be decoded.
	check func(w *worker, f *flight)
	// The field "other", if not nil, is sent instead of this flight in some rounds.
	other *flight
}

// send sends one round of Config.Pipeline operations, which may include the same key more than
// once. The operations run concurrently, so each operation is checked only against replies from
// before the round.
func (g *generator) send(ctx context.Context, w *worker) (done int64, ok bool) {
	w.failures, w.outcomes = w.failures[:0], w.outcomes[:0]
	w.rounds++
	n := 0
	for ; n < len(w.flights); n++ {
		k, ok := g.pick(w)
		if !ok {
			break
		}
		f := w.flights[n]
		if f.other != nil && f.op.Method.Write != (w.random.Uint64()&0xff >= mixedReads) {
			f = f.other
			w.flights[n], w.ops[n] = f, &f.op
		}
		f.key, f.op.Key = k, w.keys.name(k)
		f.floor, f.version = math.MinInt64, 0
		*f.name = f.op.Key
		if f.value != nil {
			f.stamp = w.entries.next()
			f.stamp.put(f.value)
		}
		if f.command != nil {
			g.cfg.mix.fill(f, g.cfg.mix.pick(w.random), w.draw)
		}
	}
	if w.rounds%checkedRounds == 1 {
		w.lookUp(w.flights[:n])
	}
	switch n {
	case 0:
		return 0, false
	case 1:
		w.ops[0].Err = w.target.Invoke(ctx, w.ops[0])
	default:
		invoke.All(ctx, w.target, w.ops[:n])
	}
	for i, f := range w.flights[:n] {
		if f.op.Err == nil {
			f.check(w, f)
		}
		err := f.op.Err
		if f.command != nil {
			w.outcomes = append(w.outcomes, callOutcome{f.part, err})
		}
		// A handler that refuses has run, and the refusal is one of its results.
		if err == nil || (f.command != nil && errors.Is(err, failure.Refused)) {
			done++
			continue
		}
		w.failures = append(w.failures, err)
		if f.op.Method.Write && failure.OutcomeOf(err) == failure.Unknown {
			w.uncertain(f)
		}
		w.replace(i, g.cfg.workload.flight(w)) // the target may still be using the old flight
	}
	w.keep()
	if len(w.observed) >= maxObserved {
		w.flush()
	}
	return done, true
}

// The method uncertain records a write that may have been applied.
func (w *worker) uncertain(f *flight) {
	if w.entries != nil {
		w.entries.uncertain(f.key, f.stamp)
		return
	}
	w.ledger.uncertain(f.key)
}

// add returns a constructor for flights that add 1 to a counter.
func add(check func(*worker, *flight)) func(*worker) *flight {
	return func(*worker) *flight {
		q := &quernv1.CounterServiceAddRequest{Delta: new(int64(1))}
		op := handles.Operation{Method: invoke.CounterAdd, Request: q, Reply: new(quernv1.CounterServiceAddResponse)}
		return &flight{op: op, name: &q.Key, check: check}
	}
}

// get returns a constructor for flights that read a counter.
func get(check func(*worker, *flight)) func(*worker) *flight {
	return func(*worker) *flight {
		q := new(quernv1.CounterServiceGetRequest)
		op := handles.Operation{Method: invoke.CounterGet, Request: q, Reply: new(quernv1.CounterServiceGetResponse)}
		return &flight{op: op, name: &q.Key, check: check}
	}
}

// mixed returns a flight that is a read in some rounds and an add in others.
func mixed(w *worker) *flight {
	read, write := get(checkGet)(w), add(checkAdd)(w)
	read.other, write.other = write, read
	return read
}

// sum returns the value from an add's reply, and clears the reply for reuse.
func (f *flight) sum() int64 {
	a, _ := f.op.Reply.(*quernv1.CounterServiceAddResponse)
	v := a.GetValue()
	a.Value = 0
	return v
}

// read returns the value from a read's reply, and clears the reply for reuse.
func (f *flight) read() int64 {
	a, _ := f.op.Reply.(*quernv1.CounterServiceGetResponse)
	v := a.GetValue()
	a.Value = 0
	return v
}

func checkAdd(w *worker, f *flight) { w.added(f, f.sum()) }

// The method added checks that an add returned a higher value than any value that was seen before
// the add was sent.
func (w *worker) added(f *flight, v int64) {
	if v <= f.floor {
		w.broken.note("an add to %s returned %d after %d had been returned", f.op.Key, v, f.floor)
	}
	w.observe(f, 1, v)
}

// checkHot is like checkAdd, but also keeps the value so that duplicates can be found.
func checkHot(w *worker, f *flight) {
	v := f.sum()
	f.floor = max(f.floor, w.replies.last)
	if v > f.floor {
		w.values = append(w.values, v)
	}
	w.added(f, v)
}

// checkFirst checks the only add to a new key, which must return 1.
func checkFirst(w *worker, f *flight) {
	v := f.sum()
	if v != 1 {
		w.broken.note("the first add to %s returned %d instead of 1", f.op.Key, v)
	}
	w.observe(f, 1, v)
}

// checkGet checks a read of a counter whose value can only increase.
func checkGet(w *worker, f *flight) {
	v := f.read()
	if v < f.floor {
		w.broken.note("a read of %s returned %d after %d had been returned", f.op.Key, v, f.floor)
	}
	w.observe(f, 0, v)
}

// checkKnown checks a read of a counter that is never written.
func checkKnown(w *worker, f *flight) {
	if v, known := f.read(), w.ledger.before[f.key]; v != known {
		w.broken.note("a read of %s returned %d instead of %d", f.op.Key, v, known)
	}
}
