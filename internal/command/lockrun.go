package command

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/command/job"
	"github.com/quern-io/quern/internal/text/duration"
)

// Exit codes that "lock run" uses in addition to the program's own exit codes. These codes follow
// the convention of env(1), timeout(1) and the shells.
const (
	exitNotLocked     = 125 // the lock was not acquired, or was lost
	exitNotExecutable = 126
	exitNotFound      = 127
	exitSignal        = 128 // plus the signal's number
)

// tokenEnv is the environment variable that passes the fencing token to the program.
const tokenEnv = "QUERN_FENCING_TOKEN" //nolint:gosec // the name of a variable, not a secret

const (
	// maxGrace is the upper limit for the default value of --grace. That flag sets how long before
	// the end of the lease the program receives SIGTERM.
	maxGrace = 5 * time.Second
	// maxRevokeGrace limits how long a program may take to exit after its lock has been revoked.
	maxRevokeGrace = 500 * time.Millisecond
	// maxHold is the longest lease that a node grants.
	maxHold = 24 * time.Hour
	// maxCleanup limits the time spent releasing a lock that may or may not be held.
	maxCleanup = 2 * time.Second
)

type lockRunCommand struct {
	lockTerms
	guarded
	identity
	Addr        string         `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"HOST:PORT" help:"Address of the node to call, or a comma-separated list of addresses. If a node is unreachable, the next one is tried."`
	Timeout     time.Duration  `default:"10s" placeholder:"D" help:"How long to wait for the node to respond. The time set by --wait does not count toward this timeout."`
	Wait        time.Duration  `default:"10s" placeholder:"D" help:"How long to wait for the lock."`
	HoldAtLeast time.Duration  `placeholder:"D" help:"Hold the lock for at least D, even if CMD exits sooner. This keeps a machine with a slow clock from running a scheduled job again."`
	ExitCodes   bool           `help:"Use a separate exit code for each reason why the lock was not acquired or was lost."`
	Grace       *time.Duration `placeholder:"D" help:"Time between SIGTERM and SIGKILL when the lock is lost, at most half of --ttl (default: a sixth of --ttl, at most 5s)."`
	Key         string         `arg:"" type:"name" help:"The lock's key, 1 to 512 bytes of UTF-8."`
	Command     []string       `arg:"" name:"cmd" forwarded:"" help:"The program to run and its arguments, after --."`
}

// lockExitCodes documents the exit codes of "lock run".
const lockExitCodes = `
    CMD's       the lock was held for as long as CMD ran
    128+N       CMD was terminated by signal N
    2           usage error
    125 (122)   no node could serve the request: none was reachable, or its store is unavailable
    125 (123)   the lock was lost, and CMD was terminated
    125 (124)   the lock was not acquired within --wait, because another owner holds it
    125         the node refused the lock request
    126, 127    CMD is not executable (126) or was not found (127)
`

// Help implements kong.HelpProvider.
func (k *lockRunCommand) Help() string {
	return "CMD receives the lock's fencing token in " + tokenEnv + `. Signals are forwarded to CMD. The lock is held
until CMD and all other processes in its process group have exited. If the lease is lost or about to expire, the
group receives SIGTERM and then SIGKILL, before another owner can acquire the lock.

Exit codes (those in parentheses apply with --exit-codes):
` + lockExitCodes + `
The last line on stderr names the cause.`
}

// Run runs a program while holding a lock. Failures of "lock run" itself have distinct exit codes,
// so that callers can distinguish those failures from failures of the program.
func (k *lockRunCommand) Run(ctx context.Context, a *app) error {
	o, err := k.options(newOwner(), k.Wait)
	if err != nil {
		return err
	}
	switch {
	case a.named == noDashes:
		return cli.Usagef("put -- before the program: quern lock run KEY -- CMD")
	case a.named == 0 && len(k.Command) > 1 && k.Command[0] == "--": // the command line has the form: lock run -- KEY -- CMD
		k.Command = k.Command[1:]
	case a.named == 0:
		return cli.Usagef("missing <key> before --; check for an unset shell variable")
	}
	switch {
	case k.Timeout <= 0:
		return cli.Usagef("--timeout %v: must be greater than 0", k.Timeout)
	case k.Grace == nil:
		k.Grace = new(min(k.TTL/6, maxGrace))
	case *k.Grace < 0 || *k.Grace > k.TTL/2:
		return cli.Usagef("--grace %v: must be between 0 and half of --ttl %v", duration.Format(*k.Grace), duration.Format(k.TTL))
	}
	if k.HoldAtLeast < 0 || k.HoldAtLeast > maxHold {
		return cli.Usagef("--hold-at-least %v: must be between 0 and %v", k.HoldAtLeast, maxHold)
	}
	if k.Command[0] == "" {
		return &exitError{exitNotFound, fmt.Errorf("<cmd>: %w", errEmpty)}
	}
	path, err := exec.LookPath(k.Command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) { // like a shell, allow a relative directory in PATH
		return notRun(err)
	}
	signals := make(chan os.Signal, 16) // further signals in a burst are dropped, as the kernel would drop them
	// signal.Stop is never called. After a call to signal.Stop, a late signal could kill this
	// process and so replace the intended exit code.
	signal.Notify(signals, job.Signals()...)
	job.OutliveReaders() // otherwise a warning could end this process, and leave the program without its lock
	return k.runLocked(ctx, a, path, o, signals)
}

// newOwner returns a unique owner name that shows an operator the host and the process.
func newOwner() string {
	host, err := os.Hostname()
	if err != nil || len(host) > 64 {
		host = "host"
	}
	return fmt.Sprintf("%s/%d/%s", host, os.Getpid(), rand.Text()[:10])
}

// notRun returns the error, with its exit code, for a program that cannot be started.
func notRun(err error) error {
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return &exitError{exitNotFound, err}
	}
	return &exitError{exitNotExecutable, err}
}

// runLocked connects, acquires the lock and runs the program.
func (k *lockRunCommand) runLocked(ctx context.Context, a *app, path string, o handles.LockOptions, signals <-chan os.Signal) error {
	// Reserve the last part of the timeout for cleanup: if the request times out, the lock may
	// have been granted anyway and must be released.
	asking, cancel := context.WithTimeout(ctx, k.Wait+k.Timeout-k.cleanup())
	defer cancel()
	var c connection
	var lease *handles.Lease
	var err error
	ended := interruptible(asking, signals, func(ctx context.Context) {
		if c, err = k.dial(ctx, a); err == nil {
			lease, err = k.acquire(ctx, a, handles.NewLock(c, k.Key), o)
		}
	})
	if c != nil {
		defer c.Close()
	}
	switch {
	case ended != nil:
		if lease != nil {
			_ = k.release(ctx, lease) // if the release fails, the lease expires
		}
		return &exitError{code: exitSignal + job.Number(ended)}
	case err != nil:
		return err
	}
	return k.runHeld(ctx, a, path, lease, signals)
}

// runHeld runs the program under a lease, and then releases the lock.
func (k *lockRunCommand) runHeld(ctx context.Context, a *app, path string, lease *handles.Lease, signals <-chan os.Signal) error {
	began := time.Now()
	started, err := job.Start(path, k.Command, append(os.Environ(), tokenEnv+"="+strconv.FormatUint(lease.Token(), 10)))
	if err != nil {
		_ = k.release(ctx, lease) // the error from Start is more useful
		return notRun(err)
	}
	w := watched{job: started, lease: lease, grace: *k.Grace, revokeGrace: min(k.TTL/10, maxRevokeGrace)}
	lost := w.run(signals)
	if remaining := k.HoldAtLeast - time.Since(began); lost == nil && remaining > 0 {
		err = k.leave(ctx, lease, remaining)
	} else {
		err = k.release(ctx, lease)
	}
	switch {
	case lost != nil:
		return k.failed(lockLost, fmt.Errorf("the program was terminated: %w", lost))
	case errors.Is(err, failure.NotHolder):
		return k.failed(lockLost, fmt.Errorf("it was revoked while the program was running (the program exited with code %d): %w", started.Code(), err))
	case err != nil:
		fmt.Fprintf(a.stderr, "quern: the lock may stay held for up to %v, because releasing it failed: %v\n", k.TTL, err)
	}
	if code := started.Code(); code != 0 {
		return &exitError{code: code}
	}
	return nil
}

func (k *lockRunCommand) dial(ctx context.Context, a *app) (connection, error) {
	ctx, cancel := context.WithTimeout(ctx, k.Timeout-k.cleanup())
	defer cancel()
	c, err := a.connect(ctx, "--addr", k.Addr, &k.identity, client.Options{})
	if err != nil && !isUsage(err) {
		err = k.failed(notServed, err)
	}
	return c, err
}

// acquire waits for the lock. If the outcome is unknown, acquire tries to release the lock, so
// that no unused lease is left behind.
func (k *lockRunCommand) acquire(ctx context.Context, a *app, lock handles.Lock, o handles.LockOptions) (*handles.Lease, error) {
	lease, err := withGuard(lock, k.Guard).Acquire(ctx, o)
	if err == nil {
		return lease, nil
	}
	if failure.OutcomeOf(err) == failure.Unknown {
		k.releaseOwner(ctx, lock, o.Owner)
	}
	return nil, k.failed(causeOf(err), a.explain(err))
}

// interruptible runs f. If a terminating signal arrives, interruptible cancels f's context, waits
// for f to return, and returns the signal.
func interruptible(ctx context.Context, signals <-chan os.Signal, f func(context.Context)) (ended os.Signal) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	for {
		select {
		case s := <-signals:
			if ended == nil && job.Ends(s) {
				ended = s
				cancel()
			}
		case <-done:
			return ended
		}
	}
}

// cleanup returns the timeout for releasing a lock that may or may not be held.
func (k *lockRunCommand) cleanup() time.Duration { return min(k.Timeout/5, maxCleanup) }

// releaseOwner releases the lock if the given owner holds the lock, and removes that owner from
// the queue if the owner is waiting.
func (k *lockRunCommand) releaseOwner(ctx context.Context, lock handles.Lock, owner string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.cleanup())
	defer cancel()
	_ = lock.ReleaseOwner(ctx, owner) // if the release fails, the lease expires
}

// leave stops renewing the lease and lets the lease expire after the remaining time.
func (k *lockRunCommand) leave(ctx context.Context, lease *handles.Lease, remaining time.Duration) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.Timeout)
	defer cancel()
	return lease.Leave(ctx, remaining)
}

func (k *lockRunCommand) release(ctx context.Context, lease *handles.Lease) error {
	limit := k.Timeout
	if lease.Err() != nil {
		limit = k.cleanup() // the lease is already lost, so this call is best effort
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	return lease.Release(ctx)
}
