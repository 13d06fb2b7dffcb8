package grains_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// sheet is the state of the kind Sheet.
type sheet struct {
	Text string
	Runs int
}

var (
	fillSheet   = grains.Write[int, int]("Sheet", "Fill")
	orderSync   = grains.Write[int, int]("Sheet", "OrderSync")   // sends Sync to its own grain
	orderUpload = grains.Write[int, int]("Sheet", "OrderUpload") // sends Upload to its own grain
	orderFetch  = grains.Write[int, int]("Sheet", "OrderFetch")  // starts Fetch
	syncSheet   = grains.Write[int, int]("Sheet", "Sync")        // has a slow handler
	uploadSheet = grains.Write[int, int]("Sheet", "Upload")      // has a slow handler that returns at once
	fetchSheet  = grains.NewTask[int, string]("Sheet", "Fetch")
	sheetRuns   = grains.Read[int, int]("Sheet", "Runs")
	awaitSheet  = grains.Write[int, int]("Sheet", "Await") // has a slow handler that polls until the sheet that its key names has run
)

// sheets runs the kind Sheet. Its slow handler Sync and its task Fetch both call the function work.
type sheets struct {
	*rig

	store          *faultstore.Store
	cfg            actors.Config
	work           func(t sheetRun, in int) error
	runs, finished atomic.Int32

	mu            sync.Mutex
	running, most int
}

// sheetRun is a slow handler or a task.
type sheetRun interface {
	context.Context
	Key() string
	call(m grains.WriteMethod[int, int], key string, in int) error
	runsOf(key string) (int, error)
}

type sheetHandler struct{ *grains.SlowTurn }

func (t sheetHandler) call(m grains.WriteMethod[int, int], key string, in int) error {
	_, err := m.Call(t, t.SlowTurn, key, in)
	return err
}

func (t sheetHandler) runsOf(key string) (int, error) { return sheetRuns.Call(t, t.SlowTurn, key, 0) }

type sheetTask struct{ *grains.TaskTurn }

func (t sheetTask) call(m grains.WriteMethod[int, int], key string, in int) error {
	_, err := m.Call(t, t.TaskTurn, key, in)
	return err
}

func (t sheetTask) runsOf(key string) (int, error) { return sheetRuns.Call(t, t.TaskTurn, key, 0) }

func newSheets(t *testing.T, cfg actors.Config, work func(t sheetRun, in int) error) *sheets {
	t.Helper()
	s := &sheets{store: durableStore(), cfg: cfg, work: work}
	s.cfg.Store, s.cfg.Invoker = s.store, s
	s.open(t)
	return s
}

func (s *sheets) open(t *testing.T) {
	t.Helper()
	s.cfg.Metrics = metrics.NewSet()
	orders := func(m grains.WriteMethod[int, int], order func(*grains.Turn, int)) grains.Part[sheet] {
		return grains.OnWrite(m, func(_ *sheet, t *grains.Turn, in int) (int, error) { order(t, in); return 0, nil })
	}
	s.rig = newRigWith(t, s.cfg, grains.New("Sheet",
		grains.OnWrite(fillSheet, func(state *sheet, _ *grains.Turn, size int) (int, error) {
			state.Text = strings.Repeat("x", size)
			return 0, nil
		}),
		orders(orderSync, func(t *grains.Turn, in int) { syncSheet.Send(t, t.Key(), in) }),
		orders(orderUpload, func(t *grains.Turn, in int) { uploadSheet.Send(t, t.Key(), in) }),
		orders(orderFetch, func(t *grains.Turn, in int) { fetchSheet.Start(t, in, grains.Timeout(time.Hour)) }),
		grains.OnWrite(syncSheet, func(state *sheet, t *grains.SlowTurn, in int) (int, error) {
			state.Runs++
			return 0, s.run(sheetHandler{t}, in)
		}),
		grains.OnWrite(uploadSheet, func(state *sheet, _ *grains.SlowTurn, _ int) (int, error) {
			state.Runs++
			return 0, nil
		}),
		grains.OnWrite(awaitSheet, func(_ *sheet, t *grains.SlowTurn, _ int) (int, error) {
			return 0, pollSheet(sheetHandler{t}, strings.TrimPrefix(t.Key(), "await "))
		}),
		grains.OnTask(fetchSheet, func(t *grains.TaskTurn, in int) (string, error) {
			return strings.Repeat("x", in), s.run(sheetTask{t}, in)
		}, func(state *sheet, _ *grains.Turn, _ grains.Result[int, string]) error {
			state.Runs++
			return nil
		}),
		grains.OnRead(sheetRuns, func(state *sheet, _ *grains.View, _ int) (int, error) { return state.Runs, nil })))
}

func (s *sheets) run(t sheetRun, in int) error {
	s.runs.Add(1)
	s.count(1)
	defer s.count(-1)
	err := s.work(t, in)
	if err == nil {
		s.finished.Add(1)
	}
	return err
}

func (s *sheets) count(change int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running += change
	s.most = max(s.most, s.running)
}

// peak returns the most runs that were in progress at once since its previous call.
func (s *sheets) peak() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	most := s.most
	s.most = s.running
	return most
}

func sheetKey(i int) string { return fmt.Sprint("s", i) }

// each calls a method of the first n sheets.
func (s *sheets) each(n int, m grains.WriteMethod[int, int], in int) {
	s.t.Helper()
	for i := range n {
		if _, err := m.Call(s.t.Context(), s, sheetKey(i), in); err != nil {
			s.t.Fatal(err)
		}
	}
}

// wantRuns checks the states of the first n sheets, and that no work is left.
func (s *sheets) wantRuns(n, want int) {
	s.t.Helper()
	if bytes := s.gauge("work_bytes"); bytes != 0 {
		s.t.Errorf("the work still has %d bytes", bytes)
	}
	err := s.store.Scan(s.t.Context(), 0, []byte("p"), []byte("r"), func(key, _ []byte) bool {
		s.t.Errorf("the queue still has the record %q", key)
		return false
	})
	for i := 0; i < n && err == nil; i++ {
		var got int
		if got, err = sheetRuns.Call(s.t.Context(), s, sheetKey(i), 0); got != want {
			s.t.Fatalf("sheet %d has had %d runs, want %d: %v", i, got, want, err)
		}
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *sheets) gauge(name string) int {
	return int(s.cfg.Metrics.GetOrCreateGauge("quern_shard_"+name, nil).Get())
}

// lasting returns work that takes the given time.
func lasting(d time.Duration) func(sheetRun, int) error {
	return func(t sheetRun, _ int) error {
		select {
		case <-time.After(d):
			return nil
		case <-t.Done():
			return t.Err()
		}
	}
}

func pollSheet(t sheetRun, key string) error {
	for {
		if runs, err := t.runsOf(key); runs > 0 || err != nil {
			return err
		}
		time.Sleep(300 * time.Millisecond)
	}
}

func TestMessagesWaitForSlotsOnDisk(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*sheets){
		"undisturbed": func(*sheets) {},
		"restart":     func(s *sheets) { s.stop(); s.open(s.t) },
		"crash":       func(s *sheets) { s.rt.LosePower() },
		"refused commits": func(s *sheets) {
			s.store.OnCommit(mustRefuse(s.t))
			bubble.Pass(2 * time.Second)
			s.store.OnCommit(faultstore.Commit.Do)
		},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			const n, limit = 300, 20
			s := newSheets(t, actors.Config{SlowHandlerLimit: limit, ResidentLimit: 100}, lasting(time.Second))
			s.each(n, orderSync, 0)
			s.each(n, orderSync, 0)
			bubble.Pass(1500 * time.Millisecond)
			if resident := s.gauge("resident_grains"); resident > 100 {
				t.Errorf("the grains in memory weigh %d, limit 100", resident)
			}
			disturb(s)
			bubble.Pass(50 * time.Second) // less than the timer of a waiting inbox
			s.wantRuns(n, 2)
			if most := s.peak(); most > limit && name == "undisturbed" {
				t.Errorf("%d handlers have run at once, limit %d", most, limit)
			}
		})
	}
}

func TestWaitingForASlotBlocksNothingElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSheets(t, actors.Config{SlowHandlerLimit: 8, TaskLimit: 8}, lasting(20*time.Second))
		s.each(50, orderSync, 0)
		began := time.Now()
		for key, m := range map[string]grains.WriteMethod[int, int]{"s48": fillSheet, "s49": uploadSheet, "other": orderUpload, "task": orderFetch} {
			if _, err := m.Call(t.Context(), s, key, 0); err != nil {
				t.Fatal(err)
			}
		}
		bubble.Pass(time.Second)
		if runs, err := sheetRuns.Call(t.Context(), s, "other", 0); runs != 1 || time.Since(began) > 2*time.Second {
			t.Errorf("another method has run %d times after %v, want once at once: %v", runs, time.Since(began), err)
		}
		if tasks, waiting := s.gauge("tasks_running"), s.gauge("slow_handler_queues_waiting"); tasks != 1 || waiting != 1 {
			t.Errorf("%d tasks run and %d queues wait, want 1 of each", tasks, waiting)
		}
	})
}

// TestMessageWithoutItsQueueEntryStillRuns deletes the entries, as release 0.10.0 does.
func TestMessageWithoutItsQueueEntryStillRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSheets(t, actors.Config{SlowHandlerLimit: 4}, lasting(time.Second))
		s.each(10, orderSync, 0)
		synctest.Wait()
		s.stop()
		var deletions []storage.Record
		err := s.store.Scan(t.Context(), 0, []byte("p"), []byte("r"), func(key, _ []byte) bool {
			deletions = append(deletions, storage.Record{Key: []byte(string(key)), Delete: true})
			return true
		})
		raised, _ := s.store.Raise(t.Context(), []storage.Raise{{Epoch: 9}})
		if err != nil || len(deletions) == 0 || !raised[0].OK {
			t.Fatal(deletions, raised, err)
		}
		if v := s.store.Commit(t.Context(), []storage.Batch{{Epoch: 9, Records: deletions}}); v[0].Status != storage.Done {
			t.Fatal(v)
		}
		s.open(t)
		bubble.Pass(70 * time.Second)
		s.wantRuns(10, 1)
	})
}

// TestWaitingForASlotCostsNothing counts the records that are read and written for each message.
func TestWaitingForASlotCostsNothing(t *testing.T) {
	t.Parallel()
	cost := map[int]int64{}
	for _, n := range []int{40, 1200} {
		synctest.Test(t, func(t *testing.T) {
			s := newSheets(t, actors.Config{SlowHandlerLimit: 8, ResidentLimit: 30}, lasting(time.Second))
			var records atomic.Int64
			s.store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				records.Add(int64(len(c.Batches[0].Records)))
				return c.Do()
			})
			s.store.OnRead(func(read faultstore.Read) error {
				records.Add(int64(len(read.Keys)))
				return read.Do()
			})
			s.each(n, orderSync, 0)
			bubble.Pass(time.Duration(n) * time.Second / 4)
			cost[n] = records.Load() / int64(n)
			s.wantRuns(n, 1)
		})
	}
	if cost[1200] > 2*cost[40] {
		t.Errorf("the records for each message grow with the number that wait: %v", cost)
	}
}

func TestDefaultSlotsFollowFromTheMemory(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		order  grains.WriteMethod[int, int]
		budget int64
		want   int
	}{
		{orderFetch, 10 << 20, 128},
		{orderFetch, 30 << 20, 192},
		{orderSync, 10 << 20, 279}, // the rest of the 320 slots is left to two other methods
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSheets(t, actors.Config{MemoryBudget: row.budget}, lasting(time.Second))
			s.each(400, row.order, 0)
			bubble.Pass(5 * time.Second)
			s.wantRuns(400, 1)
			if most := s.peak(); most != row.want {
				t.Errorf("%d have run at once, want %d", most, row.want)
			}
		})
	}
}

func TestLargeWorkIsLimitedByMemory(t *testing.T) {
	t.Parallel()
	const n, size, room = 40, 500 << 10, 8 << 20
	cfg := actors.Config{MemoryBudget: 2 * room}
	bubble.Subtest(t, "states of messages", func(t *testing.T) {
		s := newSheets(t, cfg, lasting(time.Second))
		s.each(n, fillSheet, size)
		s.each(n, orderSync, 0)
		bubble.Pass(500 * time.Millisecond)
		if used := s.gauge("work_bytes") + s.gauge("resident_bytes"); used > 2*room {
			t.Errorf("the work and the grains have %d bytes, limit %d", used, 2*room)
		}
		bubble.Pass(10 * time.Second)
		s.wantRuns(n, 1)
		if most := s.peak(); most > room/(2*size) {
			t.Errorf("%d handlers have run at once", most)
		}
	})
	bubble.Subtest(t, "replies of tasks", func(t *testing.T) {
		s := newSheets(t, cfg, lasting(time.Second))
		s.each(1, orderFetch, size)
		bubble.Pass(2 * time.Second)
		s.each(n, orderFetch, size)
		bubble.Pass(10 * time.Second)
		s.wantRuns(1, 2)
		if most := s.peak(); most > room/size || s.finished.Load() != n+1 {
			t.Errorf("%d tasks have run at once, and %d have finished", most, s.finished.Load())
		}
	})
	bubble.Subtest(t, "states of calls", func(t *testing.T) {
		s := newSheets(t, cfg, lasting(time.Second))
		s.each(n, fillSheet, size)
		var all sync.WaitGroup
		for i := range n {
			all.Go(func() {
				for {
					if _, err := syncSheet.Call(t.Context(), s, sheetKey(i), 0); !errors.Is(err, failure.Overloaded) {
						return
					}
					time.Sleep(time.Second)
				}
			})
		}
		all.Wait()
		s.wantRuns(n, 1)
		if most := s.peak(); most > room/size {
			t.Errorf("%d handlers have run at once", most)
		}
	})
}

// TestRunsThatWaitLendTheirSlots builds trees in which each run waits for a child that needs a slot of the same queue.
func TestRunsThatWaitLendTheirSlots(t *testing.T) {
	t.Parallel()
	waits := map[string]func(sheetRun, string) error{
		"polls":    pollSheet,
		"one call": func(t sheetRun, child string) error { return t.call(awaitSheet, "await "+child, 0) },
	}
	for what, order := range map[string]grains.WriteMethod[int, int]{"messages": orderSync, "tasks": orderFetch} {
		for how, wait := range waits {
			bubble.Subtest(t, what+"/"+how, func(t *testing.T) {
				const roots, depth = 6, 2
				s := newSheets(t, actors.Config{SlowHandlerLimit: 4, TaskLimit: 2}, func(t sheetRun, depth int) error {
					if depth == 0 {
						return nil
					}
					child := t.Key() + "/"
					if err := t.call(order, child, depth-1); err != nil {
						return err
					}
					return wait(t, child)
				})
				s.each(roots, order, depth)
				bubble.Pass(20 * time.Second) // no run times out
				s.wantRuns(roots, 1)
				if runs := s.runs.Load(); runs != roots*(depth+1) {
					t.Errorf("there were %d runs, want %d", runs, roots*(depth+1))
				}
			})
		}
	}
}

// TestRunsThatWorkKeepTheirSlots checks that the limit holds for tasks that stream, or read one grain after another.
func TestRunsThatWorkKeepTheirSlots(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSheets(t, actors.Config{TaskLimit: 2}, func(t sheetRun, _ int) error {
			for i := range 20 {
				_, err := t.runsOf(fmt.Sprint("other", i))
				if err = errors.Join(err, t.call(fillSheet, t.Key(), i)); err != nil {
					return err
				}
				time.Sleep(100 * time.Millisecond)
			}
			return nil
		})
		s.each(6, orderFetch, 0)
		bubble.Pass(10 * time.Second)
		s.wantRuns(6, 1)
		if most := s.peak(); most != 2 {
			t.Errorf("%d tasks have run at once, limit 2", most)
		}
	})
}

// TestWaitForASlotSlowsTheSenders checks that a grain does not count as stuck while others have the slots.
func TestWaitForASlotSlowsTheSenders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			produce = grains.Write[int, int]("Stage", "Produce")
			consume = grains.Write[int, int]("Stage", "Consume")
			rounds  = grains.Read[int, int]("Stage", "Rounds")
		)
		cfg := actors.Config{Store: durableStore(), SlowHandlerLimit: 1, Mail: actors.MailLimits{Backlog: 10, Inbox: 400}}
		r := newRigWith(t, cfg, grains.New("Stage",
			grains.OnWrite(produce, func(state *sheet, t *grains.Turn, left int) (int, error) {
				state.Runs++
				for range 10 {
					consume.Send(t, "sink of "+t.Key(), 0)
				}
				if left > 1 {
					produce.Send(t, t.Key(), left-1)
				}
				return 0, nil
			}),
			grains.OnWrite(consume, func(_ *sheet, t *grains.SlowTurn, _ int) (int, error) {
				return 0, lasting(20*time.Second)(sheetHandler{t}, 0)
			}),
			grains.OnRead(rounds, func(state *sheet, _ *grains.View, _ int) (int, error) { return state.Runs, nil })))
		for _, n := range []int{1, 300} { // the first sink takes the slot
			if _, err := produce.Call(t.Context(), r, fmt.Sprint(n), n); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(time.Second)
		}
		bubble.Pass(time.Minute)
		if got, err := rounds.Call(t.Context(), r, "300", 0); got > 50 || err != nil {
			t.Errorf("the source has sent %d messages to an inbox for 400: %v", 10*got, err)
		}
	})
}
