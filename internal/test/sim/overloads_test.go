package sim_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// overloads is the workload of the fault overload. A crowd calls a few grains whose handlers take long, and most of
// the crowd gives up or is shed. Each call must be applied at most once, and as its outcome says.
type overloads struct {
	world *world

	mu       sync.Mutex
	outcomes map[int]outcome // by the call's ID
}

const (
	millKeys  = 2
	millCrowd = 40
	grindTime = 20 * time.Millisecond
	// crushTime is costly too, but short enough for a transaction to borrow the mill's shard.
	crushTime = 8 * time.Millisecond
)

const (
	shedCall          path = "call that was shed"
	costlyTransaction path = "transaction with a costly handler"
)

var (
	overload = fault{"overload", func(s strike) bool { return s.overloads.overload(s) }}

	grind    = grains.Write[int, none]("Mill", "Grind")
	crush    = grains.Write[int, none]("Mill", "Crush")
	showMill = grains.Read[none, []int]("Mill", "Show")
)

// A mill is the state of the kind Mill.
type mill struct{ IDs []int }

func millKind() *grains.Kind {
	taking := func(d time.Duration) func(*mill, *grains.Turn, int) (none, error) {
		return func(m *mill, _ *grains.Turn, id int) (none, error) {
			pass(d)
			m.IDs = append(m.IDs, id)
			return none{}, nil
		}
	}
	return grains.New("Mill",
		grains.OnWrite(grind, taking(grindTime)),
		grains.OnWrite(crush, taking(crushTime)),
		grains.OnRead(showMill, func(m *mill, _ *grains.View, _ none) ([]int, error) { return m.IDs, nil }))
}

func millKey(id int) string { return fmt.Sprint("mill", id%millKeys) }

func (l *overloads) overload(s strike) bool {
	var crowd sync.WaitGroup
	began := time.Now()
	for i := range uint64(millCrowd) {
		k := &worker{load: s.load, dice: newDice(uint64(s.variant), i)}
		k.client = s.load.pick(k.dice)
		crowd.Go(func() {
			for time.Since(began) < s.lasts {
				l.operate(k)
			}
		})
	}
	crowd.Wait()
	return true
}

// begin starts no workers, because the fault brings its own.
func (*overloads) begin() int { return 0 }

func (l *overloads) operate(k *worker) {
	id := k.newID()
	inTransaction := l.world.uses(favorsJoints)
	k.abandonNext(400 * time.Millisecond)
	r := k.try(func(ctx context.Context) error {
		if inTransaction {
			txn := handles.NewTxn(k.client, millKey(id+1))
			crush.In(txn, millKey(id), id)
			return txn.Commit(ctx)
		}
		_, err := grind.Call(ctx, k.client, millKey(id), id)
		return err
	})
	if inTransaction && r.err == nil {
		l.world.take(costlyTransaction)
	}
	if errors.Is(r.err, failure.Overloaded) && strings.Contains(r.err.Error(), "for a processor") {
		l.world.take(shedCall)
	}
	l.mu.Lock()
	if l.outcomes == nil {
		l.outcomes = make(map[int]outcome)
	}
	l.outcomes[id] = r.outcome
	l.mu.Unlock()
	pass(10 * time.Millisecond)
}

func (l *overloads) check(c *client.Client) bool {
	applied := make(map[int]int)
	read := l.world.eventually("the mills can be read", func(ctx context.Context) error {
		clear(applied)
		for i := range millKeys {
			ids, err := showMill.Call(ctx, c, millKey(i), none{})
			if err != nil {
				return err
			}
			for _, id := range ids {
				applied[id]++
			}
		}
		return nil
	})
	if !read {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, o := range l.outcomes {
		if n := applied[id]; n > 1 || (o == done && n == 0) || (o == notDone && n > 0) {
			l.world.violate("the call %d of a mill has the outcome %d, and was applied %d times", id, o, n)
		}
	}
	clear(l.outcomes) // a restore may follow
	return !l.world.failed()
}
