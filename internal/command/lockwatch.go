package command

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/job"
)

// watched is a program that runs under a lease.
//
//	start of last successful renewal      SIGTERM    SIGKILL    another owner can acquire
//	│                                        │  grace   │  margin  │
//	0                                   Until−grace   Until       ttl
//
// The lease is trusted up to the time that Lease.Until returns. The program receives SIGTERM one
// grace period before that time, and SIGKILL no later than that time. The lease itself expires
// slightly later, and this margin gives the kernel time to kill the processes.
//
// If the node reports that the lock was revoked, another owner may already hold the lock. The
// program then receives SIGTERM immediately, and SIGKILL after revokeGrace.
type watched struct {
	job                *job.Job
	lease              *handles.Lease
	grace, revokeGrace time.Duration

	ending bool // the program has been asked to exit
	why    error
	kill   <-chan time.Time
}

var errOutOfTime = errors.New("the lease could not be renewed in time")

// run waits until all processes of the job have exited. If the lock was lost before they exited,
// run returns the reason for the loss; otherwise run returns nil. The method prints nothing,
// because a blocked stderr must not delay killing the job.
func (w *watched) run(signals <-chan os.Signal) error {
	low := time.NewTimer(w.remaining())
	defer low.Stop()
	lost := w.lease.Lost()
	for {
		select {
		case <-w.job.Ended():
			return w.why
		case s := <-signals:
			w.job.Pass(s)
		case <-w.job.Stopped():
			w.job.Suspend()
			w.resumeIfHeld(w.job.Resume)
		case <-w.job.Asked():
			// A job that is being terminated must not be suspended.
			if !w.ending && w.job.Stop() {
				w.resumeIfHeld(w.job.Continue)
			}
		case <-low.C:
			if remaining := w.remaining(); remaining > 0 {
				low.Reset(remaining)
				continue
			}
			w.end(errOutOfTime, time.Until(w.lease.Until()))
		case <-lost:
			lost = nil
			w.lost()
		case <-w.kill:
			w.job.Kill()
		}
	}
}

// remaining returns the time until the program must be asked to exit.
func (w *watched) remaining() time.Duration { return time.Until(w.lease.Until()) - w.grace }

// lost terminates the job because the lease is no longer trusted.
func (w *watched) lost() {
	err := w.lease.Err()
	switch {
	case w.ending:
		w.job.Kill()
	case errors.Is(err, failure.NotHolder):
		w.end(fmt.Errorf("the lock was revoked: %w", err), w.revokeGrace)
	case errors.Is(err, failure.FencedToken):
		w.end(fmt.Errorf("the guard's fencing token is stale: %w", err), w.revokeGrace)
	default: // the grace period has already passed
		w.end(errOutOfTime, 0)
	}
}

// end sends SIGTERM to the job, and SIGKILL after the given delay. If there is no delay, end sends
// only SIGKILL, because sending SIGTERM would also resume a suspended job.
func (w *watched) end(why error, after time.Duration) {
	if w.ending {
		return
	}
	w.ending = true
	w.why = why
	w.kill = time.NewTimer(after).C
	if after > 0 {
		w.job.Terminate()
	} else {
		w.job.Kill()
	}
}

// resumeIfHeld is called when this process continues after a possible suspension. Nothing renews
// the lease during a suspension, so resumeIfHeld resumes the program only if the lease is still
// trusted. If the lease is no longer trusted, resumeIfHeld kills the program, whether or not
// another owner has acquired the lock.
func (w *watched) resumeIfHeld(resume func()) {
	if time.Now().Before(w.lease.Until()) {
		resume()
		return
	}
	w.end(errOutOfTime, 0)
	w.job.Kill() // needed because w.end does nothing on a second call
}
