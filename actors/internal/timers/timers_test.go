package timers_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/timers"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

// shard is a fake shard whose timers stay in the store when they fire.
type shard struct {
	*hosttest.Shard

	t       *testing.T
	table   *timers.Table
	place   timers.Place
	fired   []record.TimerKey
	awaited int // calls of FireAwaited
	crowded bool
	queued  int
	// The results of Loads.
	ended, requested uint64
}

// newBacklog returns a backlog that runs one page at a time.
func newBacklog(t *testing.T) *timers.Backlog {
	t.Helper()
	b := timers.NewBacklog(2)
	go b.Run(t.Context())
	return b
}

func newShard(t *testing.T, b *timers.Backlog) *shard {
	t.Helper()
	s := &shard{Shard: hosttest.New(t), t: t}
	s.place.Init(b, s.Post)
	s.activate()
	return s
}

func (s *shard) activate() {
	s.table = new(timers.Table)
	s.table.Init(s, &s.place)
	s.table.Start()
}

func (s *shard) Fire(timer *record.TimerKey) {
	if timer.Due > s.Now() {
		s.t.Errorf("%s fires %d ms early", timer.Key, timer.Due-s.Now())
	}
	s.fired = append(s.fired, *timer)
}

func (s *shard) FireAwaited()  { s.awaited++ }
func (s *shard) MayFire() bool { return true }
func (s *shard) Crowded() bool { return s.crowded }

func (s *shard) Queued() int { return s.queued }

func (s *shard) Loads() (ended, requested uint64) { return s.ended, s.requested }

func (s *shard) timer(key string, after time.Duration) record.TimerKey {
	return record.TimerKey{Due: s.Now() + after.Milliseconds(), Class: record.TableState, Kind: "kind", Key: key}
}

// store commits n timers that are due now, and returns them in the order of the table.
func (s *shard) store(n int) (all []record.TimerKey) {
	var b commit.Buffer
	for i := range n {
		all = append(all, s.timer(fmt.Sprintf("%04d", i), 0))
		s.table.Put(&b, all[i])
	}
	s.Commit(b.Records...)
	s.table.Committed()
	return all
}

// sweep does the work of the sweeper.
func (s *shard) sweep() {
	if next := s.table.Next(); next != 0 && next <= s.Now() {
		s.table.Sweep()
	}
	s.Run()
}

// endQuantum ends a quantum, and runs the page that follows, if there is one.
func (s *shard) endQuantum() {
	s.table.NextPage()
	s.Run()
}

func TestSweepFiresDueTimersInPages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		var b commit.Buffer
		later, deleted := s.timer("later", time.Hour), s.timer("deleted", 0)
		s.table.Put(&b, later)
		s.table.Put(&b, deleted)
		s.Commit(b.Records...)
		b.Reset()
		s.table.Delete(&b, deleted)
		s.Commit(b.Records...)
		due := s.store(200)

		s.sweep()
		counts := []int{len(s.fired)}
		s.crowded = true
		s.endQuantum()
		counts = append(counts, len(s.fired))
		s.crowded = false
		for range 3 {
			s.endQuantum()
			counts = append(counts, len(s.fired))
		}
		if want := []int{16, 16, 144, 200, 200}; !slices.Equal(counts, want) || !slices.Equal(s.fired, due) {
			t.Errorf("%v timers have fired after each batch, want %v in the order of the table", counts, want)
		}
		if s.table.Next() != later.Due || s.table.Busy() {
			t.Errorf("the next sweep is at %d, want %d; Busy is %t", s.table.Next(), later.Due, s.table.Busy())
		}
	})
}

func TestSweepKeepsACrowdedShardGoing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.store(100)
		s.crowded = true
		s.sweep()
		s.sweep()
		if len(s.fired) != 100 || s.awaited != 1 {
			t.Errorf("%d timers have fired, and FireAwaited was called %d times; want 100 and 1", len(s.fired), s.awaited)
		}
	})
}

func TestTimersStayInTheStoreWhileAPageWaitsForProcessors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.store(100)
		for _, want := range []int{0, 16} {
			s.queued = 128
			s.sweep()
			s.endQuantum()
			if len(s.fired) != want {
				t.Fatalf("%d timers have fired, want %d", len(s.fired), want)
			}
			s.queued = 127
			s.sweep()
		}
		if len(s.fired) != 100 {
			t.Errorf("%d timers have fired in the end, want 100", len(s.fired))
		}
	})
}

func TestShardThatDoesNotServeReadsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.store(1)
		s.Frozen = true
		s.sweep()
		s.Frozen, s.NodeStopping = false, true
		s.sweep()
		if len(s.fired) != 0 {
			t.Fatal("the timer has fired")
		}
		s.NodeStopping = false
		s.sweep()
		if len(s.fired) != 1 {
			t.Error("the timer has not fired after the shard has resumed")
		}
	})
}

func TestRollbackBacksOffUntilTheNextSweep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.store(1)
		s.sweep()
		s.table.Rollback()
		before := s.table.BackingOff()
		s.sweep()
		if !before || s.table.BackingOff() || len(s.fired) != 2 {
			t.Errorf("BackingOff is %t and then %t, and the timer has fired %d times", before, s.table.BackingOff(), len(s.fired))
		}
	})
}

func TestAgainDuringARead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		due := s.store(20)
		s.sweep()
		release := make(chan struct{})
		s.Store.OnScan(func(scan faultstore.Scan) error {
			<-release
			return scan.Do()
		})
		s.endQuantum()
		s.table.Again()
		close(release)
		s.Run()
		s.sweep()
		if want := slices.Concat(due, due[:16]); !slices.Equal(s.fired, want) {
			t.Errorf("%d timers have fired, want all 20 and then the first 16 again", len(s.fired))
		}
	})
}

func TestDamagedTimerIsSkipped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.Commit(storage.Record{Key: []byte{record.TableTimer, 0}})
		s.store(1)
		s.sweep()
		if len(s.fired) != 1 || !strings.Contains(s.Logged(), "timer record ignored") {
			t.Errorf("%d timers have fired, and the log is %q", len(s.fired), s.Logged())
		}
	})
}

// TestBacklogsAlternate also checks that a shard whose page never ends delays the other only briefly.
func TestBacklogsAlternate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		backlog := newBacklog(t)
		a, b := newShard(t, backlog), newShard(t, backlog)
		check := func(when string, pagesOfA, pagesOfB int) {
			t.Helper()
			a.Run()
			b.Run()
			if len(a.fired) != 16+128*pagesOfA || len(b.fired) != 16+128*pagesOfB {
				t.Fatalf("%s: %d and %d timers have fired", when, len(a.fired), len(b.fired))
			}
		}
		for _, s := range []*shard{a, b} {
			s.store(1000)
			s.sweep()
			s.endQuantum()
		}
		check("during a page of the first shard", 1, 0)
		a.endQuantum()
		check("after that page", 1, 1)
		a.Advance(19 * time.Millisecond)
		check("during a long page of the second shard", 1, 1)
		a.Advance(time.Millisecond)
		check("after the timeout", 2, 1)
	})
}

// TestNextPageWaitsForTheGrainsOfTheLast has a shard whose calls always keep a load in progress.
func TestNextPageWaitsForTheGrainsOfTheLast(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		s.store(1000)
		s.crowded = true
		for _, step := range []struct{ ended, fired int }{{0, 16}, {0, 16}, {1, 16}, {2, 16 + 128}, {3, 16 + 128}} {
			s.ended, s.requested = uint64(step.ended), uint64(step.ended+2)
			s.sweep()
			s.endQuantum()
			s.Advance(100 * time.Millisecond)
			if len(s.fired) != step.fired {
				t.Fatalf("after %d loads, %d timers have fired, want %d", step.ended, len(s.fired), step.fired)
			}
		}
	})
}

// TestPlaceOutlivesActivations restarts a shard more often than the queue has room, while nothing empties it.
func TestPlaceOutlivesActivations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		backlog := timers.NewBacklog(1)
		s := newShard(t, backlog)
		s.store(20)
		for range 3 {
			s.activate()
			s.sweep()
			s.endQuantum()
		}
		go backlog.Run(t.Context())
		s.Run()
		if s.table.HasBacklog() || len(s.fired) != 3*16+4 {
			t.Errorf("%d timers have fired, and HasBacklog is %t", len(s.fired), s.table.HasBacklog())
		}
	})
}

// TestNoTimerIsMissed interleaves commits, rollbacks, and reads that are slow or fail. Each durable timer
// must fire, although no sweep runs unless Next asks for it. A rollback undoes the turns of fired timers.
func TestNoTimerIsMissed(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 300) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			s := newShard(t, newBacklog(t))
			unit := []time.Duration{time.Millisecond, 50 * time.Millisecond, time.Minute}[seed%3] // for few spans, or many
			results := make(chan error)
			s.Store.OnScan(func(scan faultstore.Scan) error {
				if err := scan.Do(); err != nil {
					return err
				}
				return <-results
			})
			endRead := func(err error) {
				select {
				case results <- err:
				default:
				}
			}
			var (
				owed     = make(map[record.TimerKey]bool) // durable, and not fired since the last rollback
				turns    []record.TimerKey                // fired; the next commit deletes them
				inFlight bool
				buffer   commit.Buffer
				added    []record.TimerKey
				deleted  []record.TimerKey
			)
			endCommit := func(done bool) {
				if !inFlight {
					return
				}
				if done {
					s.Commit(buffer.Records...)
					s.table.Committed()
				} else {
					s.table.Rollback()
					added = slices.Concat(deleted, turns)
					turns = nil
				}
				for _, timer := range added {
					owed[timer] = true
				}
				inFlight = false
			}
			afterEvent := func() {
				s.Run()
				for _, timer := range s.fired {
					if owed[timer] {
						delete(owed, timer)
						turns = append(turns, timer)
					}
				}
				s.fired = nil
				if field := s.table.Audit(inFlight); field != "" {
					t.Fatalf("the invariant of %s does not hold", field)
				}
			}
			for i := range 40 {
				switch action := random.IntN(8); {
				case action < 2 && !inFlight:
					inFlight = true
					buffer.Reset()
					added, deleted = nil, turns
					turns = nil
					for _, timer := range deleted {
						s.table.Delete(&buffer, timer)
					}
					for n := range []int{1, 1, 30}[random.IntN(3)] {
						timer := s.timer(fmt.Sprint(i, "/", n), time.Duration(random.IntN(400)-300)*unit)
						s.table.Put(&buffer, timer)
						added = append(added, timer)
					}
				case action < 3:
					endCommit(random.IntN(8) > 0)
				case action < 5:
					s.sweep()
					s.endQuantum()
				case action < 7 && random.IntN(8) == 0:
					endRead(faultstore.ErrInjected)
				case action < 7:
					endRead(nil)
				default:
					s.Advance(50 * unit)
				}
				afterEvent()
			}
			endCommit(true)
			close(results)
			for range 10 {
				s.Advance(100 * unit)
				s.sweep()
				s.endQuantum()
				afterEvent()
			}
			if len(owed) > 0 {
				t.Errorf("these timers have not fired: %v", slices.Collect(maps.Keys(owed)))
			}
		})
	}
}

// TestSweepsLeaveDeletedTimersBehind runs a reminder between timers that have fired and timers that were canceled.
// An earlier timer stays in the table all the time, and more are added with a due time in the distant past.
func TestSweepsLeaveDeletedTimersBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, newBacklog(t))
		write := func(change func(*commit.Buffer, record.TimerKey), all ...record.TimerKey) {
			var b commit.Buffer
			for _, timer := range all {
				change(&b, timer)
			}
			s.Commit(b.Records...)
			s.table.Committed()
		}
		stuck := s.timer("stuck", -time.Hour)
		dead := []record.TimerKey{s.timer("fired", -time.Minute), s.timer("canceled", time.Hour)}
		write(s.table.Put, stuck, dead[0], dead[1], s.timer("later", 2*time.Hour))
		s.sweep()
		write(s.table.Delete, dead...)
		passed := 0
		s.Store.OnScan(func(scan faultstore.Scan) error {
			for _, d := range dead {
				key := string(record.AppendTimerKey(nil, d.Due, d.Class, d.Kind, d.Key))
				if string(scan.From) <= key && key < string(scan.To) {
					passed++
				}
			}
			return scan.Do()
		})
		for range 20 {
			past, reminder := s.timer("past", -24*time.Hour), s.timer("reminder", 200*time.Millisecond)
			write(s.table.Put, past, reminder)
			s.Advance(200 * time.Millisecond)
			s.fired = nil
			s.sweep()
			if want := []record.TimerKey{past, stuck, reminder}; !slices.Equal(s.fired, want) {
				t.Fatalf("%v have fired, want %v", s.fired, want)
			}
			write(s.table.Delete, past, reminder)
		}
		if passed > len(dead) {
			t.Errorf("%d deleted timers were passed %d times", len(dead), passed)
		}
	})
}
