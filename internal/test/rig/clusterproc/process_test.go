//go:build system

package clusterproc

import (
	"context"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
	"time"
)

// TestProcessOutlivesTheCaller checks that a process survives the exit of the thread that called
// Start. Start must take care to keep the process alive, because Linux kills the process when the
// forking thread exits.
func TestProcessOutlivesTheCaller(t *testing.T) {
	t.Parallel()
	n, err := Loopback(1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	folder := t.TempDir()
	for i := range 3 { // try several times, because one attempt may run on the main thread, which never exits
		started := make(chan *Process)
		go func() {
			runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
			p, err := Start(n, 1, exec.CommandContext(context.WithoutCancel(t.Context()), "sleep", "60"), filepath.Join(folder, strconv.Itoa(i)))
			if err != nil {
				t.Error(err)
			}
			started <- p
		}()
		p := <-started
		if p == nil {
			return
		}
		t.Cleanup(p.Kill)
		select {
		case <-p.Exited():
			t.Error("it ended with the thread")
		case <-time.After(100 * time.Millisecond):
		}
	}
}
