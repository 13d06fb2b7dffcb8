package node

import (
	"context"
	"net"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/clock"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/replicated"
)

// Environment is everything outside the process that a node depends on. The zero value is the
// real machine. Tests and simulations replace the components that they want to control.
type Environment struct {
	// FS holds the data directory and the backups.
	FS vfs.FS
	// Bind opens a listener, and Connect opens a connection to another node.
	Bind    func(ctx context.Context, addr string) (net.Listener, error)
	Connect func(ctx context.Context, addr string) (net.Conn, error)
	// Authority replaces the Consul agent that Config.Consul names.
	Authority Authority
	// Store replaces the store that Config.Store names.
	Store storage.Store
	// SinceBoot is the clock for leases.
	SinceBoot func() time.Duration
	// Now is the clock for grains.
	Now func() time.Time
	// TimeOfDay is the machine's clock, which may be wrong. Grains follow it unless Now is set.
	TimeOfDay func() time.Time
	// CPUTime and ResidentBytes return what the process uses, and Processors how many processors it may use.
	CPUTime       func() time.Duration
	ResidentBytes func() uint64
	Processors    func() float64
	// ExecutableID identifies the program's build, or returns "" if it cannot.
	ExecutableID func() string
	// Seed, if not zero, determines the random pauses between requests to the authority.
	Seed uint64
	// Mail holds the limits for messages between grains.
	Mail actors.MailLimits
	// Dedup holds the settings for idempotency keys. Its Retention overrides the one in Config.
	Dedup actors.DedupLimits
	// EntryCacheBytes, if not zero, limits the cached entries of tables and feeds.
	EntryCacheBytes int
	// ClientMemory, if not zero, is the number of bytes for connections, requests and watches.
	ClientMemory int64
	// Features replaces the features of this release.
	Features cluster.Features
	// Replica can adjust the options of the replicated store. The function is called each time the
	// options are used.
	Replica func(*replicated.Options)
	// Runtime and Server can adjust the settings of the runtime and of the server.
	Runtime func(*actors.Config)
	Server  func(*server.Config)
}

// Authority is a cluster.Authority with the lifecycle methods of a Consul client.
type Authority interface {
	cluster.Authority

	// Watch reloads the client's credentials when they change, until ctx ends.
	Watch(ctx context.Context)
	// Close releases the client's connections.
	Close()
}

func (e Environment) withDefaults() Environment {
	if e.FS == nil && e.Store == nil && e.Runtime == nil { // a test with its own environment decides for itself
		e.Runtime = func(cfg *actors.Config) { cfg.CountsCrashes = true }
	}
	if e.FS == nil {
		e.FS = vfs.Default
	}
	if e.TimeOfDay == nil {
		e.TimeOfDay = func() time.Time { return clock.TimeOfDay(time.Now()) }
	}
	if e.CPUTime == nil {
		e.CPUTime = machine.CPUTime
	}
	if e.ResidentBytes == nil {
		e.ResidentBytes = machine.ResidentBytes
	}
	if e.Processors == nil {
		e.Processors = machine.Processors
	}
	if e.ExecutableID == nil {
		e.ExecutableID = machine.ExecutableID
	}
	if e.Features == "" {
		e.Features = releaseFeatures()
	}
	return e
}
