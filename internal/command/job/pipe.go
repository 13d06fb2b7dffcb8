package job

import (
	"os"
	"os/signal"
	"syscall"
)

// OutliveReaders makes a write to the standard output or error fail if its reader has exited, instead of ending this
// process. Child processes do not inherit that, as they would if the signal were ignored.
func OutliveReaders() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }
