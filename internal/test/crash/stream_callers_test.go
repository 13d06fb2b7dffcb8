package crash

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// callers runs operations of every form, and records their results in a ledger.
type callers struct {
	ledger *ledger
	keys   int
	key    func(int) string
	// This timeout is long enough for every operation to get through. If the next field is true,
	// an add with that timeout must succeed.
	patient time.Duration
	sure    bool
	// This function, if not nil, is called for each acknowledged add.
	acked func()
}

func (o *callers) any(r *rand.Rand) string { return o.key(r.IntN(o.keys)) }

// operate runs one random operation with a random timeout.
func (o *callers) operate(c *client.Client, r *rand.Rand) {
	ctx, cancel := context.Background(), context.CancelFunc(func() {})
	sure := false // whether the operation must succeed
	switch r.IntN(8) {
	case 0:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+r.IntN(40))*time.Millisecond)
	case 1:
		ctx, cancel = context.WithCancel(ctx)
		time.AfterFunc(time.Duration(r.IntN(40))*time.Millisecond, cancel)
	case 2:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+r.IntN(6000))*time.Millisecond)
	case 3, 4, 5:
		sure = o.sure
		ctx, cancel = context.WithTimeout(ctx, o.patient)
	default: // use the client's default timeout
	}
	defer cancel()
	switch r.IntN(6) {
	case 0, 1:
		o.addOne(ctx, c, r, sure)
	case 2:
		o.addOnce(ctx, c, r)
	case 3:
		o.addBatch(ctx, c, r, sure)
	case 4:
		o.addMany(ctx, c, r, sure)
	default:
		o.get(ctx, c, r)
	}
}

func (o *callers) addOne(ctx context.Context, c *client.Client, r *rand.Rand, sure bool) {
	key, delta := o.any(r), 1+r.Int64N(9)
	floor := o.ledger.floor(key)
	value, err := c.Counter(key).Add(ctx, delta)
	o.ended(key, delta, floor, value, err, sure)
}

// addOnce sends an add with an idempotency key and then sends the add again, like a program that
// has not learned the result. Both attempts must get the same result, and the add must be applied
// once.
func (o *callers) addOnce(ctx context.Context, c *client.Client, r *rand.Rand) {
	key, delta := o.any(r), 1+r.Int64N(9)
	counter, floor := c.Counter(key).Once(strconv.FormatUint(r.Uint64(), 36)), o.ledger.floor(key)
	value, err := counter.Add(ctx, delta)
	ctx, cancel := context.WithTimeout(context.Background(), o.patient)
	defer cancel()
	switch repeated, failed := counter.Add(ctx, delta); {
	case err == nil && failed == nil && repeated != value:
		o.ledger.fail("%s: an add under an idempotency key was told %d, its repeat %d", key, value, repeated)
	case err == nil:
	case failed == nil, failure.OutcomeOf(err) == failure.NotDone:
		value, err = repeated, failed
	}
	o.ended(key, delta, floor, value, err, o.sure)
}

func (o *callers) addBatch(ctx context.Context, c *client.Client, r *rand.Rand, sure bool) {
	b := handles.NewBatch(c)
	type planned struct {
		key          string
		delta, floor int64
		answer       handles.CounterAnswer
	}
	var all []planned
	for range 1 + r.IntN(20) {
		p := planned{key: o.any(r), delta: 1 + r.Int64N(9)}
		p.floor, p.answer = o.ledger.floor(p.key), b.CounterAdd(p.key, p.delta)
		all = append(all, p)
	}
	_ = b.Do(ctx)
	for _, p := range all {
		value, err := p.answer.Value()
		o.ended(p.key, p.delta, p.floor, value, err, sure)
	}
}

func (o *callers) addMany(ctx context.Context, c *client.Client, r *rand.Rand, sure bool) {
	var (
		keys           []string
		deltas, floors []int64
	)
	for range 1 + r.IntN(20) {
		key := o.any(r)
		keys, deltas, floors = append(keys, key), append(deltas, 1+r.Int64N(9)), append(floors, o.ledger.floor(key))
	}
	values, err := handles.AddMany(ctx, c, keys, deltas)
	errs := make([]error, len(keys))
	if some, ok := errors.AsType[*handles.ManyError](err); ok {
		for _, f := range some.Failed {
			errs[f.Index] = f.Err
		}
	} else if err != nil {
		values = make([]int64, len(keys))
		for i := range errs {
			errs[i] = err
		}
	}
	for i, key := range keys {
		o.ended(key, deltas[i], floors[i], values[i], errs[i], sure)
	}
}

// ended records the result of an add.
func (o *callers) ended(key string, delta, floor, value int64, err error, sure bool) {
	o.ledger.add(key, delta, floor, value, err)
	if err == nil && o.acked != nil {
		o.acked()
	}
	if sure && err != nil {
		o.ledger.fail("%s: a patient add was told: %v", key, err)
	}
	if _, ok := errors.AsType[*failure.Error](err); err != nil && !ok {
		o.ledger.fail("%s: an error of an unknown type: %v", key, err)
	}
}

func (o *callers) get(ctx context.Context, c *client.Client, r *rand.Rand) {
	key := o.any(r)
	floor := o.ledger.floor(key)
	if value, err := c.Counter(key).Get(ctx); err == nil {
		o.ledger.read(key, floor, value)
	}
}
