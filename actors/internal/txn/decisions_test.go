package txn_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const (
	undecided = quernv1.HoldStatus_HOLD_STATUS_UNSPECIFIED
	commits   = quernv1.HoldStatus_HOLD_STATUS_COMMIT
	aborts    = quernv1.HoldStatus_HOLD_STATUS_ABORT
)

// home is a fake shard with its decisions.
type home struct {
	*hosttest.Shard

	set      txn.Decisions
	loads    []error
	finishes []finish // the calls of Finish that have no results yet
}

type finish struct {
	holds []*storev1.DecidedHold
	done  func([]error)
}

func activate(shard *hosttest.Shard, durable bool) *home {
	h := &home{Shard: shard}
	h.set.Init(h, durable)
	h.set.Load()
	h.Run()
	return h
}

func (h *home) Loaded(err error) { h.loads = append(h.loads, err) }

func (h *home) Finish(holds []*storev1.DecidedHold, done func([]error)) {
	h.finishes = append(h.finishes, finish{holds, done})
}

// answer ends the oldest call of Finish with the results of a function.
func (h *home) answer(result func(*storev1.DecidedHold) error) {
	f := h.finishes[0]
	h.finishes = h.finishes[1:]
	var results []error
	for _, hold := range f.holds {
		results = append(results, result(hold))
	}
	f.done(results)
}

func confirm(*storev1.DecidedHold) error { return nil }

// commit runs a commit that succeeds.
func (h *home) commit() {
	var b commit.Buffer
	h.set.Encode(&b)
	h.Commit(b.Records...)
	h.set.Committed()
}

// retry waits for the next retry, if there is one.
func (h *home) retry() {
	h.Advance(txn.RetryDelay)
	if at := h.set.RetryAt(); at != 0 && at <= h.Now() {
		h.set.Retry()
	}
	h.Run()
}

// decision returns a decision with a hold for each key. The holds have the number of the attempt.
func decision(attempt uint64, keys ...string) *storev1.Decision {
	d := &storev1.Decision{Attempt: attempt}
	for _, key := range keys {
		d.Holds = append(d.Holds, &storev1.DecidedHold{Kind: "kind", Key: key, Number: attempt})
	}
	return d
}

func TestHoldsLearnOfADecisionOnlyOnceItIsDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := activate(hosttest.New(t), true)
		check := func(when string, want quernv1.HoldStatus, finishes int) {
			t.Helper()
			if got := h.set.Outcome(decision(1, "a")); got != want || len(h.finishes) != finishes {
				t.Errorf("%s: %v and %d calls of Finish, want %v and %d", when, got, len(h.finishes), want, finishes)
			}
		}
		var earlier, b commit.Buffer
		h.set.Encode(&earlier)
		h.set.Decide(decision(1, "a", "b"))
		h.set.Committed()
		check("after a commit that started earlier", undecided, 0)
		if !h.set.Changed() {
			t.Error("the decision asks for no commit")
		}
		h.set.Encode(&b)
		check("during its commit", undecided, 0)
		h.set.Committed()
		check("after its commit", commits, 1)
		if got := h.set.Outcome(decision(1, "c")); got != aborts {
			t.Errorf("a hold that the decision does not list: %v", got)
		}
	})
}

// wantNoneStored commits if the decisions ask for it, and checks that a new activation finds no decision.
func (h *home) wantNoneStored(t *testing.T) {
	t.Helper()
	if h.set.Changed() {
		h.commit()
	}
	if next := activate(h.Restart(), true); len(next.finishes) > 0 {
		t.Errorf("the store still has decisions with the holds %v", next.finishes[0].holds)
	}
}

func TestForgottenDecisionAddsNoRecordToOtherCommits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := activate(hosttest.New(t), true)
		h.set.Decide(decision(1, "a"))
		h.commit()
		h.answer(confirm)
		var b commit.Buffer
		h.set.Encode(&b)
		if len(b.Records) != 0 {
			t.Errorf("the next commit has got %d records, want none", len(b.Records))
		}
		h.set.Committed()
		h.retry()
		h.wantNoneStored(t)
	})
}

func TestDecisionDoesNotWaitForAStoreThatIsNotDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := activate(hosttest.New(t), false)
		h.set.Decide(decision(1, "a"))
		h.set.Rollback()
		if got := h.set.Outcome(decision(1, "a")); got != commits || len(h.finishes) != 1 {
			t.Errorf("%v, with %d calls of Finish", got, len(h.finishes))
		}
	})
}

func TestFullUntilTheHoldsHaveConfirmed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := activate(hosttest.New(t), true)
		bytes := h.set.Decide(decision(1, strings.Repeat("k", 1<<20)))
		h.commit()
		before := h.set.Full()
		h.answer(confirm)
		if bytes < 1<<20 || !before || h.set.Full() {
			t.Errorf("%d bytes; Full is %t and then %t", bytes, before, h.set.Full())
		}
	})
}

func TestStoppingNodeLeavesHoldsToTheNextOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := activate(hosttest.New(t), true)
		h.set.Decide(decision(1, "a"))
		h.NodeStopping = true
		h.commit()
		next := activate(h.Restart(), true)
		if len(h.finishes) != 0 || len(next.finishes) != 1 {
			t.Errorf("%d and %d calls of Finish, want 0 and 1", len(h.finishes), len(next.finishes))
		}
	})
}

// TestUnreadableDecisionsAreNotTakenForNone matters because a missing decision aborts its holds.
func TestUnreadableDecisionsAreNotTakenForNone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shard := hosttest.New(t)
		key := []byte{record.TableDecisions}
		shard.Commit(storage.Record{Key: key, Value: []byte{0xff}})
		shard.Store.OnRead(func(faultstore.Read) error { return faultstore.ErrInjected })
		h := activate(shard, true)
		shard.Store.OnRead(nil)
		h.retry()
		if h.set.Loaded() || len(h.loads) != 2 || !errors.Is(h.loads[0], faultstore.ErrInjected) || h.loads[1] == nil {
			t.Fatalf("Loaded is %t after the reads %v", h.set.Loaded(), h.loads)
		}
		shard.Commit(storage.Record{Key: key, Delete: true})
		h.retry()
		if !h.set.Loaded() {
			t.Errorf("not loaded after the reads %v", h.loads)
		}
	})
}

// TestOutcomesAreFinal runs random histories with refused and unclear commits, restarts and holds that
// fail. The twin knows only whether each decision has reached the store, and which holds have confirmed.
func TestOutcomesAreFinal(t *testing.T) {
	t.Parallel()
	type hold struct {
		attempt uint64
		key     string
	}
	keys := []string{"a", "b"}
	for seed := range seeds.Each(t, 200) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			h := activate(hosttest.New(t), true)
			var (
				outcomes  = make(map[uint64]quernv1.HoldStatus)
				confirmed = make(map[hold]bool)
				inFlight  *commit.Buffer
				carried   []uint64 // the attempts whose decisions are in that commit
				fresh     []uint64
			)
			resolve := func(attempts []uint64, outcome quernv1.HoldStatus) {
				for _, attempt := range attempts {
					outcomes[attempt] = outcome
				}
			}
			// endCommit ends the commit in flight. The later decisions are lost unless the shard sees it succeed.
			endCommit := func(written, known bool) {
				if inFlight != nil && written {
					h.Commit(inFlight.Records...)
					resolve(carried, commits)
				} else {
					resolve(carried, aborts)
				}
				inFlight, carried = nil, nil
				if written && known {
					h.set.Committed()
					return
				}
				resolve(fresh, aborts)
				fresh = nil
				if known {
					h.set.Rollback()
				} else {
					h = activate(h.Restart(), true)
				}
			}
			answer := func(fails bool) {
				h.answer(func(d *storev1.DecidedHold) error {
					if outcomes[d.GetNumber()] != commits {
						t.Fatalf("attempt %d is finished, but its outcome is %v", d.GetNumber(), outcomes[d.GetNumber()])
					}
					if fails && random.IntN(3) == 0 {
						return faultstore.ErrInjected
					}
					confirmed[hold{d.GetNumber(), d.GetKey()}] = true
					return nil
				})
			}
			for range 100 {
				switch action := random.IntN(10); {
				case action < 3:
					attempt := h.Next()
					h.set.Decide(decision(attempt, keys...))
					outcomes[attempt] = undecided
					fresh = append(fresh, attempt)
				case action < 6 && inFlight == nil:
					inFlight = new(commit.Buffer)
					h.set.Encode(inFlight)
					carried, fresh = fresh, nil
				case action < 6:
					endCommit(random.IntN(4) > 0, random.IntN(4) > 0)
				case action < 9 && len(h.finishes) > 0:
					answer(true)
				default:
					h.retry()
				}
				for attempt, want := range outcomes {
					for _, key := range keys {
						got := h.set.Outcome(decision(attempt, key))
						if got != want && !confirmed[hold{attempt, key}] {
							t.Fatalf("hold %s of attempt %d is told %v, want %v", key, attempt, got, want)
						}
					}
				}
			}

			// Without further faults, all holds end, and the record disappears.
			endCommit(true, true)
			last := h.Next()
			h.set.Decide(decision(last, keys...))
			h.commit()
			resolve(append(fresh, last), commits)
			for range 3 {
				for len(h.finishes) > 0 {
					answer(false)
				}
				h.retry()
			}
			for attempt, outcome := range outcomes {
				unfinished := slices.ContainsFunc(keys, func(key string) bool { return !confirmed[hold{attempt, key}] })
				if outcome == commits && unfinished {
					t.Errorf("attempt %d has a hold that was never finished", attempt)
				}
			}
			h.wantNoneStored(t)
		})
	}
}
