package adds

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

// A Caller runs operations of every form, and records their results in its ledger. Its methods may be
// called concurrently.
type Caller struct {
	Ledger

	Keys []string
	// Patience is a timeout that is long enough for every operation to get through.
	Patience time.Duration
	// Sure is true if no session is ever lost, so that an add with the timeout Patience must succeed.
	Sure bool
	// Acked, if not nil, is called for each acknowledged add.
	Acked func()
}

// An add is an add that has not ended yet.
type add struct {
	key   string
	delta int64
	floor int64 // see Ledger.floor
	sure  bool  // the add must succeed
}

// Operate runs one random operation with a random timeout.
func (o *Caller) Operate(c *client.Client, r *rand.Rand) {
	ctx := context.Background()
	cancel := context.CancelFunc(func() {})
	sure := false
	switch r.IntN(8) {
	case 0:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+r.IntN(40))*time.Millisecond)
	case 1:
		ctx, cancel = context.WithCancel(ctx)
		time.AfterFunc(time.Duration(r.IntN(40))*time.Millisecond, cancel)
	case 2:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+r.IntN(6000))*time.Millisecond)
	case 3, 4, 5:
		sure = o.Sure
		ctx, cancel = context.WithTimeout(ctx, o.Patience)
	default: // use the client's default timeout
	}
	defer cancel()
	switch r.IntN(6) {
	case 0, 1:
		a := o.draw(r, sure)
		value, err := c.Counter(a.key).Add(ctx, a.delta)
		o.ended(a, value, err)
	case 2:
		o.addTwice(ctx, c, o.draw(r, o.Sure), strconv.FormatUint(r.Uint64(), 36))
	case 3:
		o.addInBatch(ctx, c, o.drawSeveral(r, sure))
	case 4:
		o.addMany(ctx, c, o.drawSeveral(r, sure))
	default:
		key := o.Keys[r.IntN(len(o.Keys))]
		floor := o.floor(key)
		if value, err := c.Counter(key).Get(ctx); err == nil {
			o.read(key, floor, value)
		}
	}
}

func (o *Caller) draw(r *rand.Rand, sure bool) add {
	key := o.Keys[r.IntN(len(o.Keys))]
	return add{key: key, delta: 1 + r.Int64N(9), floor: o.floor(key), sure: sure}
}

func (o *Caller) drawSeveral(r *rand.Rand, sure bool) []add {
	all := make([]add, 1+r.IntN(20))
	for i := range all {
		all[i] = o.draw(r, sure)
	}
	return all
}

// addTwice sends an add with an idempotency key and then sends it again, like a program that has not
// learned the result. Both calls must get the same result, and the add must be applied once.
func (o *Caller) addTwice(ctx context.Context, c *client.Client, a add, id string) {
	counter := c.Counter(a.key).IdempotencyKey(id)
	value, err := counter.Add(ctx, a.delta)

	ctx, cancel := context.WithTimeout(context.Background(), o.Patience)
	defer cancel()
	repeated, repeatErr := counter.Add(ctx, a.delta)
	if err == nil && repeatErr == nil && repeated != value {
		o.violate("%s: an add with an idempotency key was told %d, and its repeat %d", a.key, value, repeated)
	}
	if err != nil && (repeatErr == nil || failure.OutcomeOf(err) == failure.NotDone) {
		value, err = repeated, repeatErr
	}
	o.ended(a, value, err)
}

func (o *Caller) addInBatch(ctx context.Context, c *client.Client, all []add) {
	b := handles.NewBatch(c)
	answers := make([]handles.CounterAnswer, len(all))
	for i, a := range all {
		answers[i] = b.CounterAdd(a.key, a.delta)
	}
	_ = b.Do(ctx) // the answers have the errors
	for i, a := range all {
		value, err := answers[i].Value()
		o.ended(a, value, err)
	}
}

func (o *Caller) addMany(ctx context.Context, c *client.Client, all []add) {
	keys := make([]string, len(all))
	deltas := make([]int64, len(all))
	for i, a := range all {
		keys[i] = a.key
		deltas[i] = a.delta
	}
	values, err := handles.AddMany(ctx, c, keys, deltas)
	errs := make([]error, len(all))
	if some, ok := errors.AsType[*handles.ManyError](err); ok {
		for _, f := range some.Failed {
			errs[f.Index] = f.Err
		}
	} else if err != nil {
		values = make([]int64, len(all))
		for i := range errs {
			errs[i] = err
		}
	}
	for i, a := range all {
		o.ended(a, values[i], errs[i])
	}
}

// ended records the result of an add.
func (o *Caller) ended(a add, value int64, err error) {
	o.added(a, value, err)
	if err == nil && o.Acked != nil {
		o.Acked()
	}
	if a.sure && err != nil {
		o.violate("%s: a patient add was told: %v", a.key, err)
	}
	if _, ok := errors.AsType[*failure.Error](err); err != nil && !ok {
		o.violate("%s: an error of an unknown type: %v", a.key, err)
	}
}
