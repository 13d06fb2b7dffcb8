package command

import (
	"context"
	"os"
	"syscall"

	"github.com/quern-io/quern/internal/command/job"
)

// untilSignal returns a context that is canceled on SIGINT or SIGTERM, so that the command can
// clean up. A second signal exits the process immediately.
func untilSignal(ctx context.Context) (asked context.Context, release func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := job.OnStop(cancel, func() { os.Exit(exitSignal + int(syscall.SIGINT)) })
	return ctx, func() {
		stop()
		cancel()
	}
}
