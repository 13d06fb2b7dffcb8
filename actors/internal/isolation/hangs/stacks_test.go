package hangs_test

import (
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
)

type worker struct{ work func() }

//go:noinline
func (w *worker) run() {
	w.work()
	runtime.KeepAlive(w)
}

func TestWaitingIn(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	t.Cleanup(func() {
		_ = w.Close()
		all.Wait()
		_ = r.Close()
	})
	ctx := t.Context()
	computing := &worker{func() {
		for ctx.Err() == nil {
			runtime.Gosched()
		}
	}}
	all.Go(computing.run)

	read := func() { _, _ = r.Read(make([]byte, 1)) }
	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	for name, work := range map[string]func(){"a receiver": func() { <-ctx.Done() }, "a reader": read, "another reader": read} {
		blocked := &worker{work}
		all.Go(blocked.run)
		for began := time.Now(); !hangs.WaitingIn(".(*worker).run").Has(blocked); <-poll.C {
			if time.Since(began) > time.Minute {
				t.Fatalf("%s does not count as waiting", name)
			}
		}
	}
	if hangs.WaitingIn(".(*worker).run").Has(computing) {
		t.Error("a loop counts as waiting")
	}
}
