//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package job

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// pollInterval is how often the group is checked for remaining processes after the program has
// exited.
const pollInterval = 20 * time.Millisecond

// Job is a running program. Its methods may be called concurrently.
type Job struct {
	group    int // the process group ID, which is also the program's process ID
	terminal bool
	stopped  chan struct{}
	asked    chan os.Signal
	ended    chan struct{}
	code     int // valid once the channel Job.ended is closed
}

// Start runs a program with the standard input, output and error of this process. args starts with
// the program's name, and env is the program's complete environment.
func Start(path string, args, env []string) (*Job, error) {
	j := &Job{
		terminal: inForeground() && !inPipe(),
		stopped:  make(chan struct{}, 1), asked: make(chan os.Signal, 1), ended: make(chan struct{}),
	}
	started := make(chan error)
	go j.run(path, args, env, started)
	if err := <-started; err != nil {
		return nil, fmt.Errorf("job: %w", err)
	}
	return j, nil
}

// run starts the program and reaps it. The goroutine stays locked to its thread, because the
// kernel sends the parent-death signal to the program when that thread exits.
func (j *Job) run(path string, args, env []string, started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	adopt()
	//nolint:noctx // terminated by a signal, not by a context
	cmd := exec.Command(path)
	cmd.Path = path
	cmd.Args = args
	cmd.Env = env
	cmd.Err = nil
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = dieWithParent(&syscall.SysProcAttr{Setpgid: true, Foreground: j.terminal, Ctty: terminalFD})
	catchStops(j.asked)
	defer signal.Stop(j.asked)
	if err := cmd.Start(); err != nil {
		started <- err
		return
	}
	// A background process may get SIGTTOU when it writes to the terminal or takes control of it.
	// The signal must be ignored, because if it were caught, the write would be retried forever.
	// The program has already started, so it does not inherit this setting.
	signal.Ignore(syscall.SIGTTOU)
	j.group = cmd.Process.Pid
	_ = cmd.Process.Release() // Job.reap waits for the process instead of cmd.Wait, because Job.reap also notices when the process is stopped
	started <- nil
	j.code = j.reap()
	j.awaitGroup()
	if j.terminal {
		takeTerminal()
	}
	close(j.ended)
}

// reap waits for the program to exit and returns the exit code. reap also reaps any other children
// of this process that exit meanwhile.
func (j *Job) reap() int {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WUNTRACED, nil)
		switch {
		case errors.Is(err, syscall.EINTR), err == nil && pid != j.group:
		case err != nil:
			return 255 // something else has reaped the program
		case status.Stopped():
			select {
			case j.stopped <- struct{}{}:
			default: // the caller has not seen the previous stop yet
			}
		case status.Signaled():
			return 128 + int(status.Signal())
		case status.Exited():
			return status.ExitStatus()
		}
	}
}

// awaitGroup waits until the group is empty.
func (j *Job) awaitGroup() {
	if j.gone() {
		return
	}
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	for !j.gone() {
		<-poll.C
	}
}

// gone reports whether the group is empty. gone reaps orphans first, because a zombie still counts
// as a member of the group.
func (j *Job) gone() bool {
	for {
		pid, err := syscall.Wait4(-j.group, nil, syscall.WNOHANG, nil)
		if !errors.Is(err, syscall.EINTR) && (err != nil || pid == 0) {
			break
		}
	}
	return errors.Is(syscall.Kill(-j.group, 0), syscall.ESRCH)
}

// Ended returns a channel that is closed when the group is empty.
func (j *Job) Ended() <-chan struct{} { return j.ended }

// Code returns the program's exit code, or 128+N if signal N terminated the program. Code may be
// called only after the channel that Ended returns is closed.
func (j *Job) Code() int { return j.code }

// Stopped returns a channel that receives a value when the program is stopped, for example by the
// terminal.
func (j *Job) Stopped() <-chan struct{} { return j.stopped }

// Pass forwards a signal that this process received. Terminating signals and SIGWINCH go to the
// whole group, as they would from a terminal. SIGUSR1 and SIGUSR2 go only to the program.
func (j *Job) Pass(s os.Signal) {
	n, ok := s.(syscall.Signal)
	if !ok {
		return
	}
	to := -j.group
	if n == syscall.SIGUSR1 || n == syscall.SIGUSR2 {
		to = j.group
	}
	_ = syscall.Kill(to, n) // the process may already have exited
	if Ends(s) {
		j.resume() // a stopped process cannot handle the signal
	}
}

func (j *Job) resume() { _ = syscall.Kill(-j.group, syscall.SIGCONT) }

// Terminate sends SIGTERM to the whole group.
func (j *Job) Terminate() { j.Pass(syscall.SIGTERM) }

// Kill sends SIGKILL to the whole group.
func (j *Job) Kill() { j.Pass(syscall.SIGKILL) }

// Asked returns a channel that receives the signals that would have stopped this process. The
// signals are caught, because otherwise the program would keep running unsupervised while this
// process is stopped.
func (j *Job) Asked() <-chan os.Signal { return j.asked }

// Stop suspends the whole group with SIGSTOP. If the group owns the terminal, Stop returns false,
// and the caller is notified through the Stopped channel as usual. If the group does not own the
// terminal, Stop also suspends this process, and returns true once this process is continued.
// After a result of true, the caller must continue or kill the group. If this process is a session
// leader, Stop does nothing and returns false.
func (j *Job) Stop() bool {
	if leads() {
		return false
	}
	_ = syscall.Kill(-j.group, syscall.SIGSTOP) // the group may already have exited
	if j.terminal {
		return false
	}
	stop(os.Getpid())
	return true
}

// stop stops this process, or a group that contains this process, and returns when this process is
// continued.
func stop(whom int) {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, syscall.SIGCONT)
	defer signal.Stop(continued)
	_ = syscall.Kill(whom, syscall.SIGSTOP)
	<-continued
}

// leads reports whether this process is a session leader. A session leader must not be stopped,
// because no shell could continue it.
func leads() bool {
	session, err := getsid()
	return err != nil || session == os.Getpid()
}

// Continue continues the whole group.
func (j *Job) Continue() { j.resume() }

// Suspend stops this process if this process shares a terminal with the program, which has already
// been stopped. Suspend returns when this process is continued.
func (j *Job) Suspend() {
	if !j.terminal || leads() {
		return
	}
	takeTerminal()
	stop(0) // stop the shell's whole job, which may be a pipeline
}

// Resume continues a program that owns the terminal. Resume also moves the program to the
// foreground if this process is in the foreground.
func (j *Job) Resume() {
	if !j.terminal {
		return // the program was stopped deliberately, not by the terminal
	}
	if inForeground() {
		giveTerminal(j.group)
	}
	j.resume()
}

// Signals returns the signals to forward to the program. The list omits signals that were already
// ignored when this process started, as SIGHUP is under nohup, so that the program ignores those
// signals too.
func Signals() []os.Signal {
	var all []os.Signal
	for _, s := range []os.Signal{
		syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT,
		syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH,
	} {
		if !signal.Ignored(s) {
			all = append(all, s)
		}
	}
	return all
}

// catchStops catches the signals that would stop this process, and sends them on the given
// channel. Ignored signals stay ignored.
func catchStops(asked chan<- os.Signal) {
	for _, s := range []os.Signal{syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU} {
		if !signal.Ignored(s) {
			signal.Notify(asked, s)
		}
	}
}

// Ends reports whether a signal asks a program to exit.
func Ends(s os.Signal) bool {
	return s == syscall.SIGINT || s == syscall.SIGTERM || s == syscall.SIGHUP || s == syscall.SIGQUIT
}

// Number returns a signal's number.
func Number(s os.Signal) int {
	n, _ := s.(syscall.Signal)
	return int(n)
}
