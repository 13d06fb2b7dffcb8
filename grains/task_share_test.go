package grains_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
)

var (
	callProvider = grains.NewTask[int, int]("Script", "CallProvider")
	sendReceipt  = grains.NewTask[int, int]("Script", "SendReceipt")
)

// provider runs a kind with two tasks. CallProvider does what the test says, and SendReceipt returns at once.
type provider struct {
	*rig
	stepper

	cfg actors.Config
	// call is the body of CallProvider. By default, it hangs.
	call                     atomic.Pointer[func(*grains.TaskTurn) error]
	calls, running, receipts atomic.Int32
}

func newProvider(t *testing.T, cfg actors.Config) *provider {
	t.Helper()
	cfg.Store = newStore()
	p := &provider{cfg: cfg}
	p.does(func(t *grains.TaskTurn) error { <-t.Done(); return t.Err() })
	hundred := func(task grains.Task[int, int]) func(*grains.Turn) error {
		return func(t *grains.Turn) error {
			for i := range 100 {
				task.Start(t, i, grains.Timeout(time.Hour))
			}
			return nil
		}
	}
	p.steps = steps{"calls": hundred(callProvider), "receipts": hundred(sendReceipt)}
	p.open(t)
	return p
}

func (p *provider) does(call func(*grains.TaskTurn) error) { p.call.Store(&call) }

func (p *provider) open(t *testing.T) {
	t.Helper()
	ignore := func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }
	p.rig = newRigWith(t, p.cfg, p.kind(
		grains.OnTask(callProvider, func(t *grains.TaskTurn, _ int) (int, error) {
			p.calls.Add(1)
			p.running.Add(1)
			defer p.running.Add(-1)
			return 0, (*p.call.Load())(t)
		}, ignore),
		grains.OnTask(sendReceipt, func(*grains.TaskTurn, int) (int, error) {
			p.receipts.Add(1)
			time.Sleep(time.Millisecond)
			return 0, nil
		}, ignore),
	))
}

// start starts a hundred tasks at each of n grains.
func (p *provider) start(step string, n int) {
	for i := range n {
		p.run(fmt.Sprint("k", i), step)
	}
}

// labels returns the number of the queue's labels in the store.
func (p *provider) labels() (n int) {
	p.t.Helper()
	err := p.cfg.Store.Scan(p.t.Context(), 0, []byte("p"), []byte("q"), func(_, _ []byte) bool { n++; return true })
	if err != nil {
		p.t.Fatal(err)
	}
	return n
}

// TestTasksPassThoseThatHang checks that tasks of another name start although they are behind 2,000 tasks
// that hang, in the same shard and at the same grains.
func TestTasksPassThoseThatHang(t *testing.T) {
	t.Parallel()
	for name, between := range map[string]func(*provider){
		"at once":         func(*provider) {},
		"after a restart": func(p *provider) { p.stop(); p.open(p.t) },
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			p := newProvider(t, actors.Config{TaskLimit: 64})
			p.start("calls", 20)
			p.start("receipts", 5)
			p.start("calls", 1)
			between(p)
			bubble.Pass(time.Second)
			if n := p.receipts.Load(); n < 500 {
				t.Errorf("%d of 500 tasks have run behind the tasks that hang", n)
			}
			if n := p.running.Load(); n != 56 {
				t.Errorf("the tasks that hang have %d of 64 slots, want 56", n)
			}
			_, backlogs := p.rt.Backlogs(0)
			if len(backlogs) != 1 || backlogs[0].Kind != "Script" || backlogs[0].Task != "CallProvider" || backlogs[0].Paced {
				t.Errorf("the backlogs are %+v, want only Script/CallProvider", backlogs)
			}
		})
	}
}

// TestSkippedTasksRunOnce checks the lanes that have fallen behind the queue, and the labels that an
// earlier release has not written or not deleted.
func TestSkippedTasksRunOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newProvider(t, actors.Config{TaskLimit: 16})
		p.does(func(*grains.TaskTurn) error { time.Sleep(time.Millisecond); return nil })
		p.pause()
		for range 4 {
			p.start("calls", 2)
			p.start("receipts", 2)
		}
		p.stop()
		stray := storage.Record{Key: binary.BigEndian.AppendUint64([]byte("p"), 1), Value: []byte("\x00SendReceipt")}
		changes, seen := []storage.Record{stray}, 0
		err := p.cfg.Store.Scan(t.Context(), 0, []byte("p"), []byte("q"), func(key, _ []byte) bool {
			seen++
			if seen%3 == 0 {
				changes = append(changes, storage.Record{Key: bytes.Clone(key), Delete: true})
			}
			return true
		})
		if err != nil || seen != 1600 {
			t.Fatalf("the store has %d of 1600 labels: %v", seen, err)
		}
		raised, err := p.cfg.Store.Raise(t.Context(), []storage.Raise{{Epoch: 9}})
		if err != nil || !raised[0].OK {
			t.Fatal(raised, err)
		}
		if v := p.cfg.Store.Commit(t.Context(), []storage.Batch{{Epoch: 9, Records: changes}}); v[0].Status != storage.Done {
			t.Fatal(v)
		}
		p.open(t)
		p.resume()
		bubble.Pass(2 * time.Second)
		if calls, receipts := p.calls.Load(), p.receipts.Load(); calls != 800 || receipts != 800 {
			t.Errorf("%d and %d attempts have run, want 800 of each task", calls, receipts)
		}
		if n := p.labels(); n != 0 {
			t.Errorf("%d labels are left", n)
		}
	})
}

// TestRetriesAreSpreadOut checks what a provider sees of 2,000 tasks whose retries are due together.
func TestRetriesAreSpreadOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(bytes.Buffer)
		p := newProvider(t, actors.Config{Logger: slog.New(slog.NewTextHandler(log, nil))})
		p.does(func(*grains.TaskTurn) error { return errBroken })
		p.start("calls", 20)
		bubble.Pass(5 * time.Second)
		if retries := p.calls.Load() - 2000; retries < 400 || retries > 600 {
			t.Errorf("the provider got %d retries in the 5 s of its outage, want about 100 per second", retries)
		}
		if _, backlogs := p.rt.Backlogs(0); len(backlogs) != 1 || !backlogs[0].Paced {
			t.Errorf("the backlogs are %+v, want one of retries", backlogs)
		}

		var succeeded atomic.Int32
		p.does(func(*grains.TaskTurn) error { time.Sleep(time.Second); succeeded.Add(1); return nil })
		for second := int32(1); second <= 3; second++ {
			bubble.Pass(time.Second)
			if n := p.running.Load(); n < 100*second-20 || n > 100*second+20 {
				t.Errorf("%d retries run %d s after the outage, want about %d", n, second, 100*second)
			}
		}
		bubble.Pass(5 * time.Second)
		p.stop()
		if n := succeeded.Load(); n != 2000 {
			t.Errorf("%d of 2000 tasks have succeeded 8 s after the outage", n)
		}
		if n := strings.Count(log.String(), "task failed"); n != 10 {
			t.Errorf("the log has %d lines about failures, want 10", n)
		}
	})
}
