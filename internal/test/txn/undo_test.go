package txn_test

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// A till has a map, so that its undo log is borrowed for each turn.
type till struct{ Sums map[string]int }

var (
	postings = grains.NewTable[int, int]("Till", "postings")
	// post has effects of each sort, and then ends in the way that its request names.
	post   = grains.Write[string, none]("Till", "Post")
	posted = grains.Read[none, int]("Till", "Posted")
)

func tills() *grains.Kind {
	return grains.New("Till",
		grains.OnWrite(post, func(l *till, t *grains.Turn, end string) (none, error) {
			if l.Sums == nil {
				l.Sums = make(map[string]int)
			}
			l.Sums[t.Key()]++
			postings.Put(t, l.Sums[t.Key()], 1)
			note.Send(t, t.Key(), none{})
			switch end {
			case "refusal":
				return none{}, noFunds
			case "panic":
				panic("planned")
			case "exit":
				runtime.Goexit()
			case "hang":
				<-time.After(time.Minute)
				l.Sums[t.Key()] += 100
			}
			return none{}, nil
		}),
		grains.OnRead(posted, func(l *till, t *grains.View, _ none) (int, error) {
			if len(l.Sums) != 1 || postings.Len(t) != l.Sums[t.Key()] {
				return 0, fmt.Errorf("the state is %v, with %d entries", l.Sums, postings.Len(t))
			}
			return l.Sums[t.Key()], nil
		}),
	).Keeps(postings)
}

// The earlier calls share their kinds and shards with each other and with the call that fails, and one grain is called twice.
func TestAFailureInAnyCallUndoesAllCalls(t *testing.T) {
	ben, bea := keyIn(1, 1), keyIn(1, 2)
	called := []string{ann, bob, amy, ben, cat, cat, bea}
	for _, end := range []string{"refusal", "panic", "exit", "hang"} {
		for _, failing := range []int{0, 2, 5, 6} {
			t.Run(fmt.Sprint(end, " in call ", failing), func(t *testing.T) {
				withJoints(t, func(r *rig) {
					commit := func(failing int) error {
						txn := handles.NewTxn(r, ann)
						for i, key := range called {
							txn.CounterAdd(key, 1)
							if i == failing {
								post.In(txn, key, end)
							} else {
								post.In(txn, key, "")
							}
						}
						return txn.Commit(r.t.Context())
					}
					want := func(n int) {
						r.t.Helper()
						all := map[string]int{ann: n, amy: n, bob: n, ben: n, bea: n, cat: 2 * n}
						r.want(posted, all)
						r.want(notes, all)
						for key, want := range all {
							if got, err := handles.NewCounter(r, key).Get(r.t.Context()); got != int64(want) || err != nil {
								r.t.Errorf("the counter %s is %d, %v; want %d", key, got, err, want)
							}
						}
					}
					r.wantDone(start(func() error { return commit(-1) }))
					var caller sync.WaitGroup // the handler may end the caller's goroutine
					caller.Go(func() {
						if commit(failing) == nil {
							r.t.Error("the transaction has committed")
						}
					})
					bubble.Pass(2 * time.Minute)
					caller.Wait()
					want(1)
					r.wantDone(start(func() error { return commit(-1) }))
					bubble.Pass(time.Minute)
					r.deploy(accounts(), tills())
					want(2)
				}, accounts(), tills())
			})
		}
	}
}
