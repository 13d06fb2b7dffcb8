//go:build system

package command

import (
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern"
)

// ctrlZ sends a stop signal to the process group of "lock run", as a terminal would, and waits
// until "lock run" has stopped. The program under the lock does not own a terminal.
func (u *under) ctrlZ(t *testing.T, s syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(-u.Process.Pid, s); err != nil {
		t.Fatal(err)
	}
	var status syscall.WaitStatus
	for {
		_, err := syscall.Wait4(u.Process.Pid, &status, syscall.WUNTRACED, nil)
		if err == nil {
			break
		}
		if err != syscall.EINTR {
			t.Fatal(err)
		}
	}
	if !status.Stopped() {
		t.Fatalf("%v: status %x", s, status)
	}
}

// In a pipeline, the terminal's stop signal reaches only quern. Quern must then stop the program
// and its children, and must not resume those processes after the lease has expired.
func TestLockRunStoppedInAPipe(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	files := []string{filepath.Join(t.TempDir(), "program"), filepath.Join(t.TempDir(), "child")}
	u := lockRun(t, node.GRPC, "stamp", "--ttl 2s")
	u.Args = append(u.Args, files...)
	u.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	u.begin(t)
	u.ctrlZ(t, syscall.SIGTSTP)
	lease, err := lockAt(t, node.GRPC).Acquire(t.Context(), quern.LockOptions{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	var last []time.Time
	for _, file := range files {
		last = append(last, stamped(t, file))
	}
	u.signal(t, syscall.SIGCONT)
	u.exit(t, exitNotLocked)
	for i, file := range files {
		if ran := stamped(t, file).Sub(last[i]); ran > 0 {
			t.Errorf("%s: ran on for %v", filepath.Base(file), ran)
		}
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// If quern is resumed before the lease expires, the program is resumed too.
func TestLockRunContinuedInAPipe(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	u := lockRun(t, node.GRPC, "jobs", "--ttl 1h")
	u.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	u.begin(t)
	for _, s := range []syscall.Signal{syscall.SIGTSTP, syscall.SIGTTIN} {
		u.ctrlZ(t, s)
		u.signal(t, syscall.SIGCONT)
		u.line(t, "continued")
	}
	u.signal(t, syscall.SIGQUIT)
	for u.out.Scan() && u.out.Text() != syscall.SIGQUIT.String() {
		t.Log(u.out.Text()) // quern sends SIGCONT after a terminating signal, so the program may report SIGCONT first
	}
	u.exit(t, 7)
}
