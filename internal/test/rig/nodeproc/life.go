package nodeproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
)

// Life tracks a started process until it exits. The methods of a Life may be called concurrently.
type Life struct {
	cmd    *exec.Cmd
	said   func() string
	exited chan struct{}
	code   int // valid when the channel Life.exited is closed
}

// Live tracks a command that has already been started. The given function must return the
// process's output so far, which is included in errors.
func Live(cmd *exec.Cmd, said func() string) *Life {
	l := newLife(cmd, said)
	go l.wait()
	return l
}

// StartTied starts a command on a thread that stays alive until the command exits. Such a thread
// is necessary with [EndWithParent], which kills a process as soon as the thread that started the
// process exits.
func StartTied(cmd *exec.Cmd, said func() string) (*Life, error) {
	l, started := newLife(cmd, said), make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			l.wait()
		}
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("nodeproc: %w", err)
	}
	return l, nil
}

func newLife(cmd *exec.Cmd, said func() string) *Life {
	return &Life{cmd: cmd, said: said, exited: make(chan struct{})}
}

func (l *Life) wait() {
	defer close(l.exited)
	_ = l.cmd.Wait() // ProcessState has more detail than the error
	l.code = ExitCode(l.cmd.ProcessState)
}

// Until polls the given function until the function returns true. The wait fails if the process
// exits or ctx ends first.
func (l *Life) Until(ctx context.Context, ready func() bool) error {
	pauses := backoff.New(time.Millisecond, maxPause)
	poll := time.NewTicker(pauses.Next())
	defer poll.Stop()
	for !ready() {
		select {
		case <-poll.C:
			poll.Reset(pauses.Next())
		case <-l.exited:
			return fmt.Errorf("%w with code %d:\n%s", ErrExited, l.code, l.said())
		case <-ctx.Done():
			return fmt.Errorf("nodeproc: the process did not become ready: %w\n%s", ctx.Err(), l.said())
		}
	}
	return nil
}

// PID returns the process id.
func (l *Life) PID() int { return l.cmd.Process.Pid }

// Exited returns a channel that is closed when the process has exited.
func (l *Life) Exited() <-chan struct{} { return l.exited }

// Signal sends a signal to the process. Signal returns nil if the process has already exited.
func (l *Life) Signal(s os.Signal) error {
	if err := l.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("nodeproc: signal: %w", err)
	}
	return nil
}

// Kill sends SIGKILL to the process and waits for it to exit.
func (l *Life) Kill() {
	_ = l.Signal(syscall.SIGKILL) // the process may have exited already
	<-l.exited
}

// Stop sends SIGTERM to the process, waits for the process to exit, and returns the exit code. If
// ctx ends first, Stop kills the process and returns the context's error.
func (l *Life) Stop(ctx context.Context) (int, error) {
	if err := l.Signal(syscall.SIGTERM); err != nil {
		return 0, err
	}
	return l.Wait(ctx)
}

// Wait waits for the process to exit and returns its [ExitCode]. If ctx ends first, Wait kills the
// process and returns the context's error.
func (l *Life) Wait(ctx context.Context) (int, error) {
	select {
	case <-l.exited:
		return l.code, nil
	case <-ctx.Done():
		l.Kill()
		return 0, fmt.Errorf("nodeproc: the process did not exit in time and was killed: %w\n%s", ctx.Err(), l.said())
	}
}

// ExitCode returns a process's exit code, or 128+N if signal N terminated the process.
func ExitCode(s *os.ProcessState) int {
	if w, ok := s.Sys().(syscall.WaitStatus); ok && w.Signaled() {
		return 128 + int(w.Signal())
	}
	return s.ExitCode()
}
