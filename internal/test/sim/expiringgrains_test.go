package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// expiringGrains is the workload for grains that expire. Each renewal of a visa moves its expiry, adds a row to its table,
// and sets a reminder for a moment after that expiry. The handlers check that they see all of a visa before its expiry,
// and nothing afterwards.
type expiringGrains struct {
	world *world
	// promised has the latest expiry of each visa that a reply has reported in this round.
	promised map[string]time.Time
}

const (
	visaKindName = "Visa"
	visaKeys     = 4
	visaLife     = 2 * time.Second
)

// A visa is the state of the kind Visa.
type visa struct {
	Until    time.Time
	Renewals int
}

// A renewal reports the time of its turn, and the expiry that it has found.
type renewal struct{ At, Found time.Time }

var (
	renewVisa   = grains.Write[bool, renewal](visaKindName, "Renew") // the request asks for a refusal
	forwardVisa = grains.Write[string, none](visaKindName, "Forward")
	outliveVisa = grains.Write[none, none](visaKindName, "Outlive")
	visaStamps  = grains.NewTable[int, bool](visaKindName, "stamps")
	visasByAge  = grains.NewIndex[visa, int](visaKindName, "renewals")
)

func visaKind(w *world) *grains.Kind {
	renew := func(v *visa, t *grains.Turn, refuse bool) (renewal, error) {
		found := renewal{At: t.Now(), Found: v.Until}
		if !t.ExpiresAt().Equal(v.Until) || visaStamps.Len(t) != v.Renewals || (v.Renewals > 0 && !t.Now().Before(v.Until)) {
			w.violate("%s is %+v at %v, with %d stamps and the expiry %v", t.Key(), *v, t.Now(), visaStamps.Len(t), t.ExpiresAt())
		}
		v.Until = t.Now().Add(visaLife)
		v.Renewals++
		t.ExpireAt(v.Until)
		visaStamps.Put(t, v.Renewals, true)
		outliveVisa.Send(t, t.Key(), none{}, grains.At(v.Until.Add(time.Millisecond)), grains.Named("outlive"))
		if refuse {
			return renewal{}, declined
		}
		return found, nil
	}
	forward := func(_ *visa, t *grains.Turn, to string) (none, error) {
		renewVisa.Send(t, to, false)
		return none{}, nil
	}
	outlive := func(_ *visa, t *grains.Turn, _ none) (none, error) {
		w.violate("the reminder of %s has outlived its grain", t.Key())
		return none{}, nil
	}
	return grains.New(visaKindName,
		grains.OnWrite(renewVisa, renew), grains.OnWrite(forwardVisa, forward), grains.OnWrite(outliveVisa, outlive).Internal(),
		grains.OnIndex(visasByAge, func(v *visa) []int { return []int{v.Renewals} }),
	).Keeps(visaStamps)
}

// begin forgets the promises, which a restore may have undone.
func (l *expiringGrains) begin() int {
	l.promised = make(map[string]time.Time)
	return 1
}

func (l *expiringGrains) operate(k *worker) {
	key, other := fmt.Sprint("visa", k.IntN(visaKeys)), fmt.Sprint("visa", k.IntN(visaKeys))
	way, refuse := k.IntN(4), k.oneIn(5)
	var got renewal
	r := k.try(func(ctx context.Context) (err error) {
		switch way {
		case 0:
			_, err = forwardVisa.Call(ctx, k.client, other, key)
		case 1:
			txn := handles.NewTxn(k.client, other)
			reply := renewVisa.In(txn, key, false)
			renewVisa.In(txn, other, refuse)
			if err = txn.Commit(ctx); err == nil {
				got, err = reply.Value()
			}
		default:
			got, err = renewVisa.Call(ctx, k.client, key, refuse)
		}
		return err
	})
	if r.outcome == done && !got.At.IsZero() {
		if until := l.promised[key]; got.At.Before(until) && got.Found.Before(until) {
			l.world.violate("%s was renewed until %v, but has the expiry %v at %v", key, until, got.Found, got.At)
		}
		l.promised[key] = got.At.Add(visaLife)
	}
	pass(k.upTo(time.Second))
}

// check counts the entries of the index, which only the deletion of a grain removes.
func (l *expiringGrains) check(c *client.Client) bool {
	return l.world.eventually("all visas have expired", func(ctx context.Context) error {
		n, err := visasByAge.Count(ctx, c)
		if err == nil && n > 0 {
			err = fmt.Errorf("%d visas remain", n)
		}
		return err
	})
}
