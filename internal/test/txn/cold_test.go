package txn_test

import (
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/storage"
)

// The transactions in this file need entries that are not in memory.

type row struct {
	Count int
	Text  string
}

const tableRows = 2000

var (
	rows = grains.NewTable[int, row]("Account", "rows")

	fillRows  = grains.Write[none, none]("Account", "FillRows")
	clearRows = grains.Write[none, none]("Account", "ClearRows")
	// bump adds 1 to some rows, and returns the sum of their counts.
	bump = grains.Write[[]int, int]("Account", "Bump")
	// bumpNext sets a count of 1 under a key that differs in each run.
	bumpNext = grains.Write[none, none]("Account", "BumpNext")
	// ponder takes 50 ms, and then reads some rows.
	ponder = grains.Write[[]int, none]("Account", "Ponder")
	// sumRows returns the sum of the counts of the given number of rows.
	sumRows = grains.Read[int, int]("Account", "SumRows")
)

func warehouses() *grains.Kind {
	var runs atomic.Int64
	return accounts(
		grains.OnWrite(bumpNext, func(_ *account, t *grains.Turn, _ none) (none, error) {
			rows.Put(t, int(runs.Add(733)%tableRows), row{Count: 1})
			return none{}, nil
		}),
		grains.OnWrite(fillRows, func(_ *account, t *grains.Turn, _ none) (none, error) {
			for i := range tableRows {
				rows.Put(t, i, row{Text: strings.Repeat("x", 100)})
			}
			return none{}, nil
		}),
		grains.OnWrite(clearRows, func(_ *account, t *grains.Turn, _ none) (none, error) {
			rows.Clear(t)
			return none{}, nil
		}),
		grains.OnWrite(bump, func(_ *account, t *grains.Turn, keys []int) (sum int, _ error) {
			for _, key := range keys {
				r, _ := rows.Get(t, key)
				r.Count++
				rows.Put(t, key, r)
				sum += r.Count
			}
			return sum, nil
		}),
		grains.OnWrite(ponder, func(_ *account, t *grains.Turn, keys []int) (none, error) {
			<-time.After(50 * time.Millisecond)
			for _, key := range keys {
				rows.Get(t, key)
			}
			return none{}, nil
		}),
		grains.OnRead(sumRows, func(_ *account, t *grains.View, n int) (sum int, _ error) {
			for key, r := range rows.All(t) {
				if key == n {
					break
				}
				sum += r.Count
			}
			return sum, nil
		}),
	).Keeps(rows)
}

// withColdTables runs a test in which amy and bob are loaded, but none of their rows. A cache of 0 has no limit.
func withColdTables(t *testing.T, cache int, test func(*rig)) {
	t.Helper()
	withJoints(t, func(r *rig) {
		for _, key := range []string{amy, bob} {
			if _, err := fillRows.Call(r.t.Context(), r, key, none{}); err != nil {
				r.t.Fatal(err)
			}
		}
		r.Env.EntryCacheBytes = cache
		r.deploy(warehouses())
		r.add(ann, 0)
		r.want(balance, map[string]int{amy: 0, bob: 0})
		bubble.Pass(time.Second)
		test(r)
	}, warehouses())
}

// bumping returns a transaction that bumps some rows of a grain, and pays ann for it.
func (r *rig) bumping(key string, keys ...int) *handles.Txn {
	txn := handles.NewTxn(r, ann)
	add.In(txn, ann, len(keys))
	bump.In(txn, key, keys)
	return txn
}

func (r *rig) wantSum(key string, want int) {
	r.t.Helper()
	if got, err := sumRows.Call(r.t.Context(), r, key, tableRows); got != want || err != nil {
		r.t.Errorf("the rows of %s add up to %d, %v; want %d", key, got, err, want)
	}
}

// onReads intercepts both lookups and scans.
func (r *rig) onReads(hook func(read func() error) error) {
	r.Store.OnRead(func(read faultstore.Read) error { return hook(read.Do) })
	r.Store.OnScan(func(scan faultstore.Scan) error { return hook(scan.Do) })
}

func (r *rig) restoreReads() {
	r.Store.OnRead(nil)
	r.Store.OnScan(nil)
}

// slowStore makes each read and each commit take a millisecond, and counts the commits. A read returns old data.
func (r *rig) slowStore() (commits *atomic.Int64) {
	commits = new(atomic.Int64)
	r.onReads(func(read func() error) error {
		defer func() { <-time.After(time.Millisecond) }()
		return read()
	})
	r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		commits.Add(1)
		<-time.After(time.Millisecond)
		return c.Do()
	})
	return commits
}

func TestColdEntriesTakeOneCommit(t *testing.T) {
	var scattered []int
	for i := range 60 {
		scattered = append(scattered, i*733%tableRows)
	}
	for name, steps := range map[string]func(*handles.Txn){
		"at home":   func(txn *handles.Txn) { bump.In(txn, amy, []int{7}) },
		"borrowed":  func(txn *handles.Txn) { bump.In(txn, bob, []int{7}) },
		"absent":    func(txn *handles.Txn) { bump.In(txn, bob, []int{-1}) },
		"scattered": func(txn *handles.Txn) { bump.In(txn, bob, scattered) },
		"range":     func(txn *handles.Txn) { sumRows.In(txn, bob, 900) },
	} {
		t.Run(name, func(t *testing.T) {
			withColdTables(t, 300<<10, func(r *rig) {
				commits := r.slowStore()
				txn := handles.NewTxn(r, ann)
				add.In(txn, ann, 1)
				steps(txn)
				r.commit(txn)
				reach.Want(r.t, r.Metrics(), reach.Fetch)
				bubble.Pass(10 * time.Millisecond)
				if n := commits.Load(); n != 1 {
					r.t.Errorf("got %d commits", n)
				}
				r.want(balance, map[string]int{ann: 1})
				r.wantHolds(0)
			})
		})
	}
}

func TestGrainsShareAFetch(t *testing.T) {
	withColdTables(t, 0, func(r *rig) {
		txn := r.bumping(amy, 1, 1000)
		bump.In(txn, bob, []int{1, 1000})
		r.commit(txn)
		if n := reach.Fetch.Count(r.Metrics()); n != 2 {
			r.t.Errorf("got %v fetches, want 2", n)
		}
	})
}

func TestFetchesDoNotKeepRepeatingALongHandler(t *testing.T) {
	withColdTables(t, 300<<10, func(r *rig) {
		var scattered []int
		for i := range 60 {
			scattered = append(scattered, i*733%tableRows)
			if _, err := ponder.Call(r.t.Context(), r, amy, nil); err != nil { // teaches the node its cost
				r.t.Fatal(err)
			}
		}
		txn := handles.NewTxn(r, amy)
		ponder.In(txn, amy, scattered)
		r.commit(txn)
		reach.Want(r.t, r.Metrics(), reach.Fetch)
		if n := reach.Fetch.Count(r.Metrics()); n > 4 {
			r.t.Errorf("got %v fetches", n)
		}
	})
}

// The fetch has read its page, but has yet to cache it.
func TestATransactionSeesWhatHappensDuringItsFetch(t *testing.T) {
	write := func(r *rig) { r.commit(r.bumping(bob, 7)) }
	for name, test := range map[string]struct {
		cache  int
		happen func(*rig)
		want   int
	}{
		"write":         {0, write, 2},
		"evicted write": {100 << 10, func(r *rig) { write(r); r.wantSum(amy, 0) }, 2},
		"clear": {0, func(r *rig) {
			txn := r.bumping(bob, 7)
			clearRows.In(txn, bob, none{})
			r.commit(txn)
		}, 1},
		"rollback": {0, func(r *rig) {
			r.Store.OnBatch(failShard(1, storage.Refused, 1))
			_, err := bump.Call(r.t.Context(), r, bob, []int{7})
			wantError(r.t, err, failure.Overloaded, "")
		}, 1},
		"reload of the home": {0, func(r *rig) {
			r.Store.OnBatch(failShard(0, storage.Unclear, 1))
			wantError(r.t, <-r.startAdd(ann, 1), failure.OutcomeUnknown, "")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			withColdTables(t, test.cache, func(r *rig) {
				release := make(chan struct{})
				r.Store.OnRead(func(read faultstore.Read) error {
					defer func() { <-release }()
					return read.Do()
				})
				r.Store.OnScan(func(scan faultstore.Scan) error {
					if !scan.Backward { // this side has the row
						defer func() { <-release }()
					}
					return scan.Do()
				})
				done := r.startCommit(r.bumping(bob, 7))
				reach.Want(r.t, r.Metrics(), reach.Fetch)
				r.restoreReads()
				test.happen(r)
				close(release)
				r.wantDone(done)
				r.deploy(warehouses())
				r.wantSum(bob, test.want)
			})
		})
	}
}

// Single calls keep their grains busy while they read entries.
func TestARushOnColdTablesNeedsNoHolds(t *testing.T) {
	const callers, each = 16, 20
	seed := seeds.One(t)
	withColdTables(t, 200<<10, func(r *rig) {
		r.slowStore()
		var all sync.WaitGroup
		for caller := range uint64(callers) {
			random := rand.New(rand.NewPCG(seed, caller))
			key := []string{amy, bob}[caller%2]
			all.Go(func() {
				for range each {
					keys := []int{random.IntN(tableRows), random.IntN(tableRows)}
					var err error
					if caller < 4 {
						_, err = bump.Call(r.t.Context(), r, key, keys)
					} else {
						err = r.bumping(key, keys...).Commit(r.t.Context())
					}
					if err != nil {
						r.t.Error(err)
					}
				}
			})
		}
		all.Wait()
		reach.Want(r.t, r.Metrics(), reach.Fetch)
		r.wantFewHolds()
		r.deploy(warehouses())
		r.wantSum(amy, callers*each)
		r.wantSum(bob, callers*each)
	})
}

func TestAHoldTakesOverIfFetchesCannotHelp(t *testing.T) {
	for name, key := range map[string]string{"at home": amy, "borrowed": bob} {
		t.Run("no cache "+name, func(t *testing.T) {
			withColdTables(t, 1, func(r *rig) {
				r.commit(r.bumping(key, 1, 1000))
				r.wantHolds(1)
				r.wantSum(key, 2)
				if n := reach.Fetch.Count(r.Metrics()); n > 5 {
					r.t.Errorf("got %v fetches", n)
				}
			})
		})
		t.Run("another key in each run "+name, func(t *testing.T) {
			withColdTables(t, 300<<10, func(r *rig) {
				txn := handles.NewTxn(r, ann)
				add.In(txn, ann, 1)
				bumpNext.In(txn, key, none{})
				r.commit(txn)
				r.wantSum(key, 1)
				if n := reach.Fetch.Count(r.Metrics()); n != 2 {
					r.t.Errorf("got %v fetches, want 2", n)
				}
			})
		})
		t.Run("long scan "+name, func(t *testing.T) {
			withColdTables(t, 0, func(r *rig) {
				txn := r.bumping(key, 1)
				sumRows.In(txn, key, tableRows)
				r.commit(txn)
				r.wantHolds(1)
				r.wantSum(key, 1)
			})
		})
		t.Run("broken store "+name, func(t *testing.T) {
			withColdTables(t, 0, func(r *rig) {
				r.onReads(func(func() error) error { return errors.New("bad sector") })
				wantError(r.t, r.bumping(key, 1).Commit(r.t.Context()), failure.StoreUnavailable, "bad sector")
				r.restoreReads()
				r.want(balance, map[string]int{ann: 0})
				r.wantSum(key, 0)
			})
		})
	}
}

// The node would otherwise forget how often a handler has crashed it after reading an entry.
func TestACrashMarkOutlastsAFetch(t *testing.T) {
	withColdTables(t, 0, func(r *rig) {
		r.kill(warehouses())
		r.want(balance, map[string]int{ann: 0, bob: 0})
		bubble.Pass(time.Second)
		var scans, marked atomic.Int32
		r.Store.OnScan(func(scan faultstore.Scan) error {
			if scan.Backward { // only entries are read in this direction
				<-time.After(10 * time.Millisecond)
				scans.Add(1)
				marked.Add(int32(r.marks(0)))
			}
			return scan.Do()
		})
		if err := r.bumping(bob, 1, 700, 1400).Commit(callinfo.With(r.t.Context(), &callinfo.Info{Resent: true})); err != nil {
			r.t.Fatal(err)
		}
		if scans.Load() == 0 || marked.Load() != scans.Load() || r.marks(0) != 0 {
			r.t.Errorf("%d of %d reads had a mark, and %d marks are left", marked.Load(), scans.Load(), r.marks(0))
		}
	})
}

// The home's read hangs while the transaction has a hold, as it would on another node.
func TestAStuckFetchDoesNotKeepOtherGrainsHeld(t *testing.T) {
	withColdTables(t, 0, func(r *rig) {
		r.Store.OfferJoints(false)
		r.deploy(warehouses())
		r.commit(r.transfer(amy, bob, 0))
		repaired := make(chan struct{})
		r.Store.OnScan(func(scan faultstore.Scan) error {
			if scan.Shard != 0 {
				return scan.Do()
			}
			select {
			case <-repaired:
				return scan.Do()
			case <-scan.Context.Done():
				return scan.Context.Err()
			}
		})
		txn := r.bumping(amy, 1)
		add.In(txn, bob, 1)
		done, began := r.startCommit(txn), time.Now()
		reach.Want(r.t, r.Metrics(), reach.Fetch)
		r.add(bob, 1)
		if waited := time.Since(began); waited > 4*time.Second {
			r.t.Errorf("a call has waited %v", waited)
		}
		close(repaired)
		r.wantDone(done)
		r.want(balance, map[string]int{bob: 2})
		r.wantSum(amy, 1)
	})
}
