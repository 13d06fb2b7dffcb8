package sim_test

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// kindRenames is the workload for a rolling rename. The newer program calls the kind Locker "Cabinet", and
// sends its messages to that name, which the older program does not know. Each message must be applied
// exactly once.
type kindRenames struct{ world *world }

const lockerKeys = 6

// A locker is the state of the kind Locker.
type locker struct {
	Sent map[string]int   // the number of messages to each grain
	Got  map[string][]int // the numbers of the messages from each grain
}

var (
	postToLocker = grains.Write[order, none]("Locker", "Post")
	showLocker   = grains.Read[none, locker]("Locker", "Show")
)

func lockerKind(upgraded bool) *grains.Kind {
	name := grains.Name("Locker")
	if upgraded {
		name = "Cabinet"
	}
	put := grains.Write[payment, none](name, "Put")
	return grains.New(name,
		grains.OnWrite(grains.Write[order, none](name, "Post"), func(l *locker, t *grains.Turn, o order) (none, error) {
			if l.Sent == nil {
				l.Sent = make(map[string]int)
			}
			l.Sent[o.To] += 2
			put.Send(t, o.To, payment{From: t.Key(), Number: l.Sent[o.To] - 1})
			put.Send(t, o.To, payment{From: t.Key(), Number: l.Sent[o.To]}, grains.After(o.Takes))
			return none{}, nil
		}),
		grains.OnWrite(put, func(l *locker, _ *grains.Turn, p payment) (none, error) {
			if l.Got == nil {
				l.Got = make(map[string][]int)
			}
			l.Got[p.From] = append(l.Got[p.From], p.Number)
			return none{}, nil
		}),
		grains.OnRead(grains.Read[none, locker](name, "Show"), func(l *locker, _ *grains.View, _ none) (locker, error) { return *l, nil }),
	).StoredAs("Locker")
}

func lockerKey(i int) string { return fmt.Sprint("locker", i) }

func (*kindRenames) begin() int { return 1 }

func (*kindRenames) operate(k *worker) {
	o := order{To: lockerKey(k.IntN(lockerKeys)), Takes: k.upTo(3 * time.Second)}
	k.try(func(ctx context.Context) error {
		_, err := postToLocker.Call(ctx, k.client, lockerKey(k.IntN(lockerKeys)), o)
		return err
	})
	pass(k.upTo(400 * time.Millisecond))
}

func (l *kindRenames) check(c *client.Client) bool {
	return l.world.eventually("all messages to the renamed kind have arrived", func(ctx context.Context) (err error) {
		all := make(map[string]locker)
		for i := range lockerKeys {
			if all[lockerKey(i)], err = showLocker.Call(ctx, c, lockerKey(i), none{}); err != nil {
				return err
			}
		}
		for from, sender := range all {
			for to, recipient := range all {
				got := recipient.Got[from]
				if len(slices.Compact(slices.Sorted(slices.Values(got)))) < len(got) {
					l.world.violate("%s has applied a message of %s twice: %v", to, from, got)
				} else if len(got) != sender.Sent[to] {
					return fmt.Errorf("%s has %d of the %d messages of %s: %v", to, len(got), sender.Sent[to], from, got)
				}
			}
		}
		return nil
	})
}
