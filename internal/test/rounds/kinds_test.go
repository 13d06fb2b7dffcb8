package rounds_test

import (
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

type none = struct{}

type account struct{ Balance int }

var (
	add     = grains.Write[int, int]("Account", "Add")
	balance = grains.Read[none, int]("Account", "Balance")
	// overview queries a page and a total.
	overview = grains.Read[none, int64]("Account", "Overview")
	// book changes an entry of the table lines.
	book = grains.Write[int, none]("Account", "Book")
	// tell sends arrive to some accounts, and arrive reports to rig.arrivals.
	tell   = grains.Write[[]string, none]("Account", "Tell")
	arrive = grains.Write[none, none]("Account", "Arrive")

	lines     = grains.NewTable[int, int]("Account", "lines")
	byBalance = grains.NewIndex[account, int]("Account", "byBalance")

	// flow makes the given number of steps.
	flow = workflow.New[int, none]("Flow")
	step = workflow.NewStep[int, int]("Step")
)

func (r *rig) kinds() []*grains.Kind {
	accounts := grains.New("Account",
		grains.OnWrite(add, func(a *account, _ *grains.Turn, n int) (int, error) {
			a.Balance += n
			return a.Balance, nil
		}),
		grains.OnRead(balance, func(a *account, _ *grains.View, _ none) (int, error) { return a.Balance, nil }),
		grains.OnWrite(book, func(a *account, t *grains.Turn, line int) (none, error) {
			a.Balance++
			lines.Put(t, line, a.Balance)
			return none{}, nil
		}),
		grains.OnWrite(tell, func(_ *account, t *grains.Turn, keys []string) (none, error) {
			for _, key := range keys {
				arrive.Send(t, key, none{})
			}
			return none{}, nil
		}),
		grains.OnWrite(arrive, func(*account, *grains.Turn, none) (none, error) {
			r.arrivals <- none{}
			return none{}, nil
		}),
		grains.OnQuery(overview, func(_ *account, q *grains.Query, _ none) (int64, error) {
			if _, _, err := byBalance.Page(q, q, grains.Range[int]{}, 20); err != nil {
				return 0, err
			}
			return byBalance.Count(q, q)
		}),
		grains.OnIndex(byBalance, func(a *account) []int { return []int{a.Balance} }),
	).Keeps(lines)
	flows := flow.Kind(func(w *workflow.Run, steps int) (_ none, err error) {
		for i := 0; i < steps && err == nil; i++ {
			_, err = step.Do(w.Scope(i), i)
		}
		return none{}, err
	}, workflow.OnStep(step, func(_ *workflow.Attempt, n int) (int, error) { return n, nil }))
	return []*grains.Kind{accounts, flows}
}
