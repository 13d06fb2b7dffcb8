package replicated

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/clock"
)

// Options configure a member.
type Options struct {
	// Dir is the member's folder, on a disk of its own if possible.
	Dir string
	// FS is the file system that holds Dir. Nil is the machine's.
	FS vfs.FS
	// Dial opens a connection to another member, for its Serve. The store closes it. A group of one
	// needs none.
	Dial func(ctx context.Context, member uint64) (net.Conn, error)
	// MinFreeBytes is the reserve on the disk, as in embedded.Options.
	MinFreeBytes int64
	// Logger gets changes of state at Info and Error, raft's own lines at Debug. Nil logs
	// nothing.
	Logger *slog.Logger
	// Patience is how long a call waits for a majority of the voters. Default 5 s.
	Patience time.Duration
	// Tick is the unit of raft's time: a leader is heard in each, and missed after eight to
	// sixteen. Default 100 ms.
	Tick time.Duration
	// LostAfter is for how long a voter may be away until another member votes in its place.
	// Default 10 min.
	LostAfter time.Duration
	// Limits are the sizes of buffers, files and windows.
	Limits Limits
	// Before, if set, is called before each step of work on the disk. No lock is held, so a simulation may wait
	// in it to model a slow machine.
	Before func(Step)

	// now returns the time of day. Tests set it.
	now func() time.Time
}

// Step is a piece of a member's work on its disk; see Options.Before.
type Step string

// The steps.
const (
	StepSave    Step = "write the log"
	StepInstall Step = "install an image"
	StepApply   Step = "apply entries"
	StepChange  Step = "change the members"
)

func (o Options) withDefaults() Options {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Patience == 0 {
		o.Patience = 5 * time.Second
	}
	if o.Tick == 0 {
		o.Tick = 100 * time.Millisecond
	}
	if o.LostAfter == 0 {
		o.LostAfter = 10 * time.Minute
	}
	if o.now == nil {
		o.now = func() time.Time { return clock.TimeOfDay(time.Now()) }
	}
	return o
}
