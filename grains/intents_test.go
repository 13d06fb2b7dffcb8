package grains_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const potEmpty = failure.Refusal("EMPTY")

var (
	potAdd     = grains.Write[int64, int64]("Pot", "Add")
	potEmptyIt = grains.Write[int, int]("Pot", "Empty")
	potCoins   = grains.Read[int, int64]("Pot", "Coins")
	potRequire = grains.Read[int64, int64]("Pot", "Require")

	cookCall  = grains.Write[int, int64]("Cook", "Work")
	cookSend  = grains.Write[int, int]("Cook", "Send")
	cookStart = grains.Write[int, int]("Cook", "Start")
	cookCoins = grains.Read[int, int64]("Cook", "Coins")
	cookTask  = grains.NewTask[int, int64]("Cook", "Chore")

	errStove = errors.New("the stove is broken")
)

// cook is the turn of a slow handler or a task.
type cook interface {
	context.Context
	handles.Invoker
	Afresh() handles.Invoker
}

// A recipe is the code of a slow handler or a task. Its grain keeps the coins that it returns. The passes through it are numbered from 1.
type recipe func(c cook, pass int64) (coins int64, err error)

// kitchen is a node on which the grain Cook/ann follows a recipe, and Pot/a begins with 500 coins.
type kitchen struct {
	*testnode.Rig

	t      *testing.T
	method string // Work or Chore
	passes atomic.Int64
	// taskErr is the error in the result of the task.
	taskErr atomic.Pointer[error]
	// retry makes the next run happen, and returns its error, if it has failed.
	retry func() string
}

func potKind() *grains.Kind {
	return grains.New("Pot",
		grains.OnWrite(potAdd, func(coins *int64, _ *grains.Turn, n int64) (int64, error) {
			if *coins+n < 0 {
				return 0, potEmpty
			}
			*coins += n
			return *coins, nil
		}),
		grains.OnWrite(potEmptyIt, func(coins *int64, _ *grains.Turn, _ int) (int, error) {
			*coins = 0
			return 0, nil
		}),
		grains.OnRead(potCoins, func(coins *int64, _ *grains.View, _ int) (int64, error) { return *coins, nil }),
		grains.OnRead(potRequire, func(coins *int64, _ *grains.View, n int64) (int64, error) {
			if *coins < n {
				return 0, potEmpty
			}
			return *coins, nil
		}))
}

func (k *kitchen) cookKind(r recipe) *grains.Kind {
	return grains.New("Cook",
		grains.OnWrite(cookCall, func(coins *int64, t *grains.SlowTurn, _ int) (int64, error) {
			*coins += 1_000_000 // a discarded pass must leave no trace
			n, err := r(t, k.passes.Add(1))
			*coins += n - 1_000_000
			return n, err
		}),
		grains.OnWrite(cookSend, func(_ *int64, t *grains.Turn, _ int) (int, error) {
			cookCall.Send(t, t.Key(), 0)
			return 0, nil
		}),
		grains.OnWrite(cookStart, func(_ *int64, t *grains.Turn, _ int) (int, error) {
			cookTask.Start(t, 0, grains.Attempts(4), grains.Backoff(time.Hour, time.Hour))
			return 0, nil
		}),
		grains.OnTask(cookTask, func(t *grains.TaskTurn, _ int) (int64, error) { return r(t, k.passes.Add(1)) },
			func(coins *int64, _ *grains.Turn, r grains.Result[int, int64]) error {
				*coins += r.Reply
				k.taskErr.Store(&r.Err)
				return nil
			}),
		grains.OnRead(cookCoins, func(coins *int64, _ *grains.View, _ int) (int64, error) { return *coins, nil }))
}

// inKitchens runs a test for a call, a message and a task, once their first run has ended.
func inKitchens(t *testing.T, r recipe, test func(k *kitchen)) {
	t.Helper()
	for _, way := range []string{"call", "message", "task"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
				k := &kitchen{Rig: rig, t: t, method: "Work"}
				k.Env.Mail.FirstRetry = 5 * time.Minute
				k.Deploy(potKind(), k.cookKind(r))
				k.add("a", 500)
				k.retry = k.retryStored
				switch way {
				case "call":
					k.retry = k.call
					k.call()
				case "message":
					_, _ = cookSend.Call(t.Context(), k, "ann", 0)
				case "task":
					k.method = "Chore"
					_, _ = cookStart.Call(t.Context(), k, "ann", 0)
				}
				bubble.Pass(time.Second)
				test(k)
			})
		})
	}
}

func (k *kitchen) call() string {
	_, err := cookCall.IdempotencyKey("once").Call(k.t.Context(), k, "ann", 0)
	if err == nil {
		return ""
	}
	return fmt.Sprint(err, "; outcome ", failure.OutcomeOf(err) == failure.Unknown)
}

func (k *kitchen) retryStored() string {
	type listed struct {
		ID  string `json:"id"`
		Why string `json:"why"`
	}
	list := func() (all []listed) {
		op := &handles.Operation{Method: invoke.GrainRead, Key: "ann", Request: &quernv1.GrainCommand{Kind: "Cook", Key: "ann", Method: invoke.GrainMessages}, Reply: new(quernv1.GrainReply)}
		if err := k.Invoke(k.t.Context(), op); err != nil {
			k.t.Fatal(err)
		}
		all, _ = grains.Unmarshal[[]listed](op.Reply.(*quernv1.GrainReply).GetReply())
		return all
	}
	for _, m := range list() {
		q := &quernv1.GrainCommand{Kind: "Cook", Key: "ann", Method: invoke.GrainRetry, Request: fmt.Appendf(nil, "%q", m.ID)}
		if err := k.Invoke(k.t.Context(), &handles.Operation{Method: invoke.GrainWrite, Key: "ann", Request: q, Reply: new(quernv1.GrainReply)}); err != nil {
			k.t.Fatal(err)
		}
	}
	bubble.Pass(70 * time.Second)
	for _, m := range list() {
		return "pending: " + m.Why
	}
	return ""
}

func (k *kitchen) add(pot string, n int64) {
	k.t.Helper()
	if _, err := potAdd.Call(k.t.Context(), k, pot, n); err != nil {
		k.t.Fatal(err)
	}
}

// want checks the coins of the cook, and of the pots a and b.
func (k *kitchen) want(want ...int64) {
	k.t.Helper()
	own, err := cookCoins.Call(k.t.Context(), k, "ann", 0)
	a, _ := potCoins.Call(k.t.Context(), k, "a", 0)
	b, _ := potCoins.Call(k.t.Context(), k, "b", 0)
	if got := []int64{own, a, b}; err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		k.t.Errorf("the cook and the pots have %v, want %v; %v", got, want, err)
	}
}

// succeeds retries, and checks that the work has ended and has left no log.
func (k *kitchen) succeeds() {
	k.t.Helper()
	if problem := k.retry(); problem != "" {
		k.t.Errorf("the retry has failed: %s", problem)
	}
	if n := k.logPages(); n != 0 {
		k.t.Errorf("%d pages of the log are left", n)
	}
}

// fails retries, and checks the error.
func (k *kitchen) fails(want string) {
	k.t.Helper()
	if got := k.retry(); !strings.Contains(got, want) || strings.HasSuffix(got, "outcome false") {
		k.t.Errorf("got %q, want %q, and no outcome that says that nothing was done", got, want)
	}
}

func (k *kitchen) logPages() (n int) {
	for shard := range k.Store.Info().Shards {
		_ = k.Store.Inner().Scan(k.t.Context(), shard, nil, nil, func(_, value []byte) bool {
			n += strings.Count(string(value), "INTENTS")
			return true
		})
	}
	return n
}

// takes returns a recipe that asks how much to take from the pot a, and whose first pass fails after it has taken that.
func takes(ask func(c cook) (int64, error)) recipe {
	return func(c cook, pass int64) (int64, error) {
		n, err := ask(c)
		if err != nil || n == 0 {
			return 0, err
		}
		if _, err := potAdd.Call(c, c, "a", -n); err != nil {
			return 0, err
		}
		if pass == 1 {
			return 0, errStove
		}
		return n, nil
	}
}

func coinsOfA(c cook) (int64, error) { return potCoins.Call(c, c, "a", 0) }

// offered reads an offer that is gone in the next run. Unlike the coins of the pot a, it is read afresh.
func offered(c cook) (int64, error) {
	n, err := handles.NewCounter(c, "runs").Get(c)
	_, _ = handles.NewCounter(c.Afresh(), "runs").Add(c, 1)
	return max(0, 500-500*n), err
}

// unlessEmpty asks for the offer, and calls a function instead if it is gone.
func unlessEmpty(instead func(c cook) (int64, error)) func(cook) (int64, error) {
	return func(c cook) (int64, error) {
		if n, err := offered(c); n > 0 || err != nil {
			return n, err
		}
		return instead(c)
	}
}

func timeOf(c cook) time.Time {
	if t, ok := c.(*grains.TaskTurn); ok {
		return t.Began()
	}
	return c.(*grains.SlowTurn).Now()
}

func TestALaterRunFinishesWhatAnEarlierOneBegan(t *testing.T) {
	t.Parallel()
	for name, ask := range map[string]func(cook) (int64, error){
		"it has emptied the pot":   coinsOfA,
		"it would end":             offered,
		"it would refuse":          unlessEmpty(func(cook) (int64, error) { return 0, potEmpty }),
		"it would fail":            unlessEmpty(func(cook) (int64, error) { return 0, errStove }),
		"it would panic":           unlessEmpty(func(cook) (int64, error) { panic("no coins") }),
		"it would change it":       unlessEmpty(func(cook) (int64, error) { return 7, nil }),
		"it would write elsewhere": unlessEmpty(func(c cook) (int64, error) { return potAdd.Call(c, c, "b", 1) }),
		"a read would be refused":  func(c cook) (int64, error) { return potRequire.Call(c, c, "a", 500) },
		"a snapshot has changed": func(c cook) (int64, error) {
			txn := handles.NewTxn(c, "home")
			coins := potCoins.In(txn, "a", 0)
			_ = txn.Commit(c)
			return coins.Value()
		},
		"a deadline has passed": func(c cook) (int64, error) {
			if timeOf(c).Minute() > 0 {
				return 0, potEmpty
			}
			return 500, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inKitchens(t, takes(ask), func(k *kitchen) {
				k.want(0, 0, 0)
				bubble.Pass(time.Minute)
				k.Deploy(potKind(), k.cookKind(takes(ask)))
				k.succeeds()
				k.want(500, 0, 0)
			})
		})
	}
}

func TestARunThatWaitsForWhatItHasTakenIsFinishedByTheNext(t *testing.T) {
	t.Parallel()
	waits := unlessEmpty(func(c cook) (int64, error) {
		<-c.Done()
		return 0, c.Err()
	})
	inKitchens(t, takes(waits), func(k *kitchen) {
		k.fails("no time left")
		k.succeeds()
		k.want(500, 0, 0)
	})
}

func TestAWriteInDoubtKeepsItsRequest(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.Deploy(potKind(), k.cookKind(func(c cook, pass int64) (int64, error) {
			n, _ := coinsOfA(c)
			if pass == 1 {
				k.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
					if strings.Contains(string(b.Records[0].Key), "Pot") {
						return storage.Unclear, false
					}
					return storage.Done, true
				})
				defer k.Store.OnCommit(nil)
			}
			return n, errOnly(potAdd.Call(c, c, "a", -n))
		}))
		k.add("a", 500)
		k.retry = k.call
		k.fails("OUTCOME_UNKNOWN")
		bubble.Pass(time.Second)
		k.add("a", 100)
		k.succeeds()
		k.want(500, 100, 0)
	})
}

// The second run omits a write that has failed in the first. If the third made it, no stored replies would lead to all writes.
func TestAWriteThatHadNoEffectCountsAsNew(t *testing.T) {
	t.Parallel()
	inKitchens(t, func(c cook, pass int64) (int64, error) {
		ctx, cancel := context.WithCancel(c)
		defer cancel()
		if pass == 1 {
			cancel()
		}
		if n, _ := coinsOfA(c); n > 0 {
			if _, err := potAdd.Call(ctx, c, "a", -n); err != nil {
				return 0, errStove
			}
			if _, err := potAdd.Call(c, c, "c", n); err != nil {
				return 0, err
			}
		}
		if _, err := potAdd.Call(c, c, "b", 1); err != nil || pass == 2 {
			return 0, errStove
		}
		return 7, nil
	}, func(k *kitchen) {
		k.add("a", -500)
		k.fails(errStove.Error())
		k.add("a", 500)
		k.succeeds()
		k.want(7, 500, 1)
	})
}

func TestALongRunIsFinished(t *testing.T) {
	t.Parallel()
	oneByOne := func(c cook, pass int64) (taken int64, _ error) {
		for {
			if left, err := coinsOfA(c); left == 0 || err != nil {
				return taken, err
			}
			if _, err := potAdd.Call(c, c, "a", -1); err != nil || (pass == 1 && taken == 300) {
				return 0, errStove
			}
			taken++
		}
	}
	inKitchens(t, oneByOne, func(k *kitchen) {
		if n := k.logPages(); n < 3 {
			k.t.Errorf("the log has %d pages", n)
		}
		k.succeeds()
		k.want(500, 0, 0)
	})
}

func TestALaterRunSeesThePresentIfItRepeatsItsWrites(t *testing.T) {
	t.Parallel()
	polls := func(c cook, _ int64) (int64, error) {
		minute := int64(timeOf(c).Minute())
		paid, _ := potCoins.Call(c, c, "b", 0)
		_, _ = potAdd.Call(c, c, "a", -501)
		if _, err := potAdd.Call(c, c, "a", -100); err != nil || paid == 0 {
			return 0, errStove
		}
		return min(minute, 1), nil
	}
	inKitchens(t, polls, func(k *kitchen) {
		k.fails(errStove.Error())
		bubble.Pass(time.Minute)
		k.add("b", 1)
		k.succeeds()
		k.want(1, 400, 1)
		if n := k.passes.Load(); n != 3 {
			k.t.Errorf("%d passes, want 3", n)
		}
	})
}

func TestARunThatOmitsAWriteDoesNotSucceed(t *testing.T) {
	t.Parallel()
	for name, ask := range map[string]func(cook) (int64, error){
		"a read through Afresh": func(c cook) (int64, error) { return potCoins.Call(c, c.Afresh(), "a", 0) },
		"a refusal": func(c cook) (int64, error) {
			return potRequire.Call(c, c.Afresh(), "a", 500)
		},
		"a read under a new token": func(c cook) (int64, error) {
			lock := handles.NewLock(c, "pot")
			grant, err := lock.Grant(c, handles.LockOptions{TTL: time.Second})
			if err != nil {
				return 0, err
			}
			return potCoins.Guarded(handles.Guard{Lock: "pot", Token: grant.Token}).Call(c, c, "a", 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inKitchens(t, takes(ask), func(k *kitchen) {
				for range 5 { // more than the task's attempts
					bubble.Pass(2 * time.Second)
					k.fails("write to Pot/a, which stays; deploy code that repeats the write, or accept it with quern grain waive Cook/" + k.method)
				}
				if _, err := k.Block(k.t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Cook", Method: kind.WaiverPrefix + k.method}); err != nil {
					k.t.Fatal(err)
				}
				if got := k.retry(); strings.Contains(got, "omitted") {
					k.t.Errorf("despite the waiver: %s", got)
				}
				k.want(0, 0, 0)
			})
		})
	}
}

func TestAnOmissionIsNoticedAcrossDeployments(t *testing.T) {
	t.Parallel()
	inKitchens(t, takes(coinsOfA), func(k *kitchen) {
		k.Deploy(potKind(), k.cookKind(func(cook, int64) (int64, error) { return 0, errStove }))
		k.fails(errStove.Error())

		// The logged reply has another type, which would read it as 500 too.
		coins := grains.Read[int, float64]("Pot", "Coins")
		k.Deploy(potKind(), k.cookKind(takes(func(c cook) (int64, error) {
			n, err := coins.Call(c, c, "a", 0)
			return int64(n), err
		})))
		k.fails("omitted an earlier run's write to Pot/a")

		k.Deploy(potKind(), k.cookKind(takes(coinsOfA)))
		k.succeeds()
		k.want(500, 0, 0)
	})
}

func TestSomeWritesMayBeOmitted(t *testing.T) {
	t.Parallel()
	for name, write := range map[string]func(c cook) error{
		"refused": func(c cook) error { return errOnly(potAdd.Call(c, c, "b", -1)) },
		"never applied": func(c cook) error {
			return errOnly(grains.Write[int, int]("Pot", "Unknown").Call(c, c, "b", 1))
		},
		"through Afresh": func(c cook) error { return errOnly(potAdd.Call(c, c.Afresh(), "b", 0)) },
		"a lock": func(c cook) error {
			return errOnly(handles.NewLock(c, "pot").Grant(c, handles.LockOptions{TTL: time.Second}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inKitchens(t, func(c cook, pass int64) (int64, error) {
				if pass == 1 {
					return 0, fmt.Errorf("%w after %v", errStove, write(c)) //nolint:errorlint // a wrapped refusal is not meant
				}
				return 1, nil
			}, func(k *kitchen) {
				k.succeeds()
				k.want(1, 500, 0)
			})
		})
	}
}

func TestAnotherRequestMayReplaceARefusedOne(t *testing.T) {
	t.Parallel()
	inKitchens(t, func(c cook, pass int64) (int64, error) {
		n := max(500, 503-pass)
		if _, err := potAdd.Call(c, c, "a", -n); err != nil || pass == 3 {
			return 0, errStove
		}
		return n, nil
	}, func(k *kitchen) {
		k.fails(errStove.Error())
		k.fails(errStove.Error())
		k.succeeds()
		k.want(500, 0, 0)
	})
}

// A request that gets no reply has not been applied if its key has the refusal of another.
func TestARefusedKeyStaysRefusedAfterATryInDoubt(t *testing.T) {
	t.Parallel()
	for name, take := range map[string]func(ctx context.Context, c cook, pot string, n int64) error{
		"a call": func(ctx context.Context, c cook, _ string, n int64) error {
			return errOnly(potAdd.Call(ctx, c, "a", -n))
		},
		"a transaction": func(ctx context.Context, c cook, pot string, n int64) error {
			txn := handles.NewTxn(c, "home")
			potAdd.In(txn, pot, -n)
			return txn.Commit(ctx)
		},
	} {
		asksForLess := func(c cook, pass int64) (int64, error) {
			ctx, cancel := context.WithTimeout(c, time.Second)
			defer cancel()
			if pass == 1 {
				return 0, fmt.Errorf("%w after %v", errStove, take(ctx, c, "b", 501)) //nolint:errorlint // a wrapped refusal is not meant
			}
			return 500, take(ctx, c, "a", 500)
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inKitchens(t, asksForLess, func(k *kitchen) {
				k.Deploy(potKind(), k.cookKind(asksForLess))
				bubble.Pass(time.Second) // a shard that starts reads keys of all kinds
				k.Store.OnRead(func(r faultstore.Read) error {
					if text := string(bytes.Join(r.Keys, nil)); strings.Contains(text, "Pot") || strings.Contains(text, "home") {
						time.Sleep(2 * time.Second)
					}
					return r.Do()
				})
				k.fails("deadline exceeded")
				k.Store.OnRead(nil)
				bubble.Pass(2 * time.Second)
				k.succeeds()
				k.want(500, 0, 0)
			})
		})
	}
}

func errOnly[A any](_ A, err error) error { return err }

func TestARunMustNotIgnoreThatItCouldNotRepeatAWrite(t *testing.T) {
	t.Parallel()
	careless := func(c cook, pass int64) (int64, error) {
		if _, err := potAdd.Call(c, c, "a", -500); err != nil {
			return 0, nil //nolint:nilerr // the mistake
		}
		if pass == 1 {
			return 0, errStove
		}
		return 500, nil
	}
	inKitchens(t, careless, func(k *kitchen) {
		k.Deploy(potKind(), k.cookKind(careless))
		bubble.Pass(time.Second) // a shard that starts reads keys of all kinds
		k.Store.OnRead(func(r faultstore.Read) error {
			for _, key := range r.Keys {
				if strings.Contains(string(key), "Pot") {
					return faultstore.ErrInjected
				}
			}
			return r.Do()
		})
		k.fails("Pot/a")
		k.Store.OnRead(nil)
		k.succeeds()
		k.want(500, 0, 0)
	})
}

func TestAReplayThatOnlyAsksForLaterIsReported(t *testing.T) {
	t.Parallel()
	nudges := func(c cook, _ int64) (int64, error) {
		if paid, err := potCoins.Call(c, c, "b", 0); paid > 0 || err != nil {
			return 0, err
		}
		_, _ = potAdd.Call(c, c, "a", 1)
		return 0, potEmpty.Refuse("").After(time.Hour)
	}
	inKitchens(t, nudges, func(k *kitchen) {
		k.add("b", 1)
		k.fails("which have led to its write to Pot/a; deploy")
	})
}

func TestAPurgeErasesTheLog(t *testing.T) {
	t.Parallel()
	inKitchens(t, takes(coinsOfA), func(k *kitchen) {
		before := k.logPages()
		if _, err := k.Purge(k.t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Cook", Key: "ann"}); err != nil {
			k.t.Fatal(err)
		}
		bubble.Pass(time.Second)
		if after := k.logPages(); before != 1 || after != 0 {
			k.t.Errorf("the log had %d pages, and has %d", before, after)
		}
	})
}

func TestAWriteIsNotMadeUnlessItsIntentIsStored(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.Deploy(potKind(), k.cookKind(func(c cook, _ int64) (int64, error) { return potAdd.Call(c, c, "a", 1) }))
		k.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			for _, r := range b.Records {
				if strings.Contains(string(r.Value), "INTENTS") {
					return storage.Refused, false
				}
			}
			return storage.Done, true
		})
		if problem := k.call(); problem == "" || k.passes.Load() != 1 {
			t.Errorf("after %d passes, the call has ended with %q", k.passes.Load(), problem)
		}
		k.want(0, 0, 0)
	})
}

func TestOnlyNewWritesCostACommit(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.Deploy(potKind(), k.cookKind(func(c cook, pass int64) (int64, error) {
			_, _ = potCoins.Call(c, c, "b", 0)
			if pass > 1 {
				_, _ = potAdd.Call(c, c, "a", 1)
				_, _ = potAdd.Call(c, c, "a", 2)
			}
			return 0, errStove
		}))
		var commits atomic.Int64
		k.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			for _, r := range b.Records {
				if strings.Contains(string(r.Key), "$run:") {
					commits.Add(1)
				}
			}
			return storage.Done, true
		})
		for _, want := range []int64{0, 2, 0} {
			k.call()
			if got := commits.Swap(0); got != want {
				t.Errorf("run %d has stored its log %d times, want %d", k.passes.Load(), got, want)
			}
		}
	})
}

func TestALogThatCannotBeReadInTimeIsNoResult(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.retry = k.call
		k.Deploy(potKind(), k.cookKind(func(c cook, _ int64) (int64, error) { return potAdd.Call(c, c, "a", 1) }))
		k.Store.OnRead(func(r faultstore.Read) error {
			if bytes.Contains(bytes.Join(r.Keys, nil), []byte("$run:")) {
				bubble.Pass(2 * time.Second)
			}
			return r.Do()
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := cookCall.IdempotencyKey("once").Call(ctx, k, "ann", 0); failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("the first try has ended with %v", err)
		}
		bubble.Pass(5 * time.Second)
		k.succeeds()
		k.want(1, 1, 0)
	})
}

// emptyA takes all coins of the pot a, with a request that does not depend on a read.
func emptyA(c cook) error { return errOnly(potEmptyIt.Call(c, c, "a", 0)) }

func TestALaterRunGetsTheReplyThatItsOwnWriteHasChanged(t *testing.T) {
	t.Parallel()
	readsAndClears := func(c cook, pass int64) (int64, error) {
		n, err := coinsOfA(c)
		if err != nil || emptyA(c) != nil || pass < 3 {
			return 0, errStove
		}
		return n, nil
	}
	inKitchens(t, readsAndClears, func(k *kitchen) {
		k.add("a", 500) // makes the reply the same again, by chance
		k.fails("this run got an earlier run's replies, which have led to its write to Pot/a")
		k.add("a", 1)
		k.succeeds()
		k.want(500, 501, 0)
	})
}

func TestALaterRunPollsAGrainThatItsWriteHasLeftAsItWas(t *testing.T) {
	t.Parallel()
	polls := func(c cook, _ int64) (int64, error) {
		n, _ := coinsOfA(c)
		if _, err := potAdd.Call(c, c, "a", 0); err != nil || n == 500 {
			return 0, errStove
		}
		return n, nil
	}
	inKitchens(t, polls, func(k *kitchen) {
		k.add("a", 1)
		k.succeeds()
		k.want(501, 501, 0)
	})
}

func TestRunsThatOmitAWriteMakeNoFurtherOnes(t *testing.T) {
	t.Parallel()
	ordersAnew := func(c cook, pass int64) (int64, error) {
		if _, err := potAdd.Call(c, c, fmt.Sprint("order-", pass), 1); err != nil || pass == 1 {
			return 0, errStove
		}
		return 1, nil
	}
	inKitchens(t, ordersAnew, func(k *kitchen) {
		for range 5 { // more than the task's attempts
			k.fails("quern grain waive Cook/" + k.method + " ann;")
		}
		for pass := 3; pass <= 6; pass++ {
			if n, err := potCoins.Call(k.t.Context(), k, fmt.Sprint("order-", pass), 0); n != 0 || err != nil {
				k.t.Errorf("run %d has placed an order; %v", pass, err)
			}
		}
	})
}

func TestAWaiverSparesRunsThatAreNotStuck(t *testing.T) {
	t.Parallel()
	inKitchens(t, takes(offered), func(k *kitchen) {
		if _, err := k.Block(k.t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Cook", Method: kind.WaiverPrefix + k.method}); err != nil {
			k.t.Fatal(err)
		}
		k.succeeds()
		k.want(500, 0, 0)
	})
}

func TestWorkThatHasWrittenIsNotReportedAsNotDone(t *testing.T) {
	t.Parallel()
	for _, last := range []error{errStove, potEmpty} {
		bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
			k := &kitchen{Rig: rig, t: t}
			k.Deploy(potKind(), k.cookKind(func(c cook, _ int64) (int64, error) {
				return 0, cmp.Or(errOnly(potAdd.Call(c, c, "a", 1)), last)
			}))
			_, _ = cookStart.Call(t.Context(), k, "ann", 0)
			bubble.Pass(time.Second)
			for range 3 { // the task has four attempts
				k.retryStored()
			}
			if err := k.taskErr.Load(); err == nil || failure.OutcomeOf(*err) != failure.Unknown {
				t.Errorf("after %v, the task's result says that nothing was done", last)
			}
		})
	}
}

func TestACallThatHasWrittenHasStarted(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.Deploy(potKind(), k.cookKind(takes(coinsOfA)))
		k.add("a", 500)
		k.call()
		if got, err := handles.Outcome(t.Context(), k, "Cook", "ann", "once"); err != nil || got.Status != handles.CallStarted {
			t.Errorf("the outcome is %+v, %v", got, err)
		}
	})
}

// otherStore has the records of a store under another ID, as after an export and an import.
type otherStore struct{ storage.Store }

func (s otherStore) Info() storage.Info {
	info := s.Store.Info()
	info.ClusterID[0]++
	return info
}

func TestARetryInAnotherStoreFinishesTheCall(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, rig *testnode.Rig) {
		k := &kitchen{Rig: rig, t: t}
		k.retry = k.call
		k.Deploy(potKind(), k.cookKind(takes(coinsOfA)))
		k.add("a", 500)
		k.fails(errStove.Error())
		k.Stop()
		k.Env.Store = otherStore{k.Store}
		k.Deploy(potKind(), k.cookKind(takes(coinsOfA)))
		k.succeeds()
		k.want(500, 0, 0)
	})
}
