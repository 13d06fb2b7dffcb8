package quern

import (
	"log/slog"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

// The stores of Config.Store. Another one is the URL of a PostgreSQL server.
const (
	// StoreMemory keeps states in memory. They are gone when the process ends.
	StoreMemory = node.StoreMemory
	// StoreEmbedded keeps states on the node's own disk, in Config.DataDir.
	StoreEmbedded = node.StoreEmbedded
	// StoreReplicated keeps states on the disks of a cluster's nodes, in their Config.DataDir:
	// each has a copy of all, and what was acknowledged is on most of them.
	StoreReplicated = node.StoreReplicated
)

// The values of Config.Reads.
const (
	ReadsLeased    = node.ReadsLeased
	ReadsConfirmed = node.ReadsConfirmed
)

// ErrConfig is wrapped by the error of [Open] where a Config cannot work.
var ErrConfig = node.ErrConfig

// Config configures a node. DataDir is required for the embedded store; the zero
// value of every other field is a sensible default.
type Config struct {
	// DataDir is the folder of the embedded store, or of the node's copy of the replicated one.
	// It must be empty or hold the data of a node; a missing one is created. One process uses it
	// at a time.
	DataDir string
	// Store is where states are kept: [StoreEmbedded], [StoreReplicated], [StoreMemory], or a
	// PostgreSQL server as postgres://user@host/database?schema=NAME. The default is
	// StoreReplicated with Consul, else StoreEmbedded, which cannot be used with Consul, since
	// no other node could take over its shards.
	Store string
	// Reads says who vouches for what a node answers. [ReadsLeased], the default, are
	// answered from memory while the node has the lease of the key's shard.
	// [ReadsConfirmed] are confirmed by the store each time, which is replicated or PostgreSQL: for machines that may be
	// paused, or restored from a snapshot, without their clock telling.
	Reads string
	// Listen is the HOST:PORT of the gRPC listener, for package client among
	// others; by default there is none, with Consul 127.0.0.1:0. Port 0 takes a
	// free one.
	Listen string
	// HTTP is the HOST:PORT of the listener for JSON, gRPC-Web, metrics and
	// health; by default there is none. Port 0 takes a free one.
	HTTP string
	// Advertise is the HOST:PORT at which clients and other nodes reach Listen;
	// by default the listener's own address.
	Advertise string
	// Consul is the HOST:PORT or URL of one Consul agent; without it the node
	// runs alone. It is best the agent of this machine, and never a load balancer
	// over several. Token and TLS come from the environment, as for Consul's own
	// tools (CONSUL_HTTP_TOKEN and others).
	Consul string
	// Cluster is the name of the cluster to join, with Consul: 1 to 40 lower-case
	// letters, digits and inner hyphens.
	Cluster string
	// Node is the node's name; default the host's. It has 1 to 255 printable
	// ASCII characters without blanks.
	Node string
	// Access is the access file: who may do what over Listen and HTTP. It is read anew
	// when it changes; docs/access.md has its form. Without it whoever reaches a listener
	// may do everything. Callers of the Node itself always may.
	Access string
	// Secure refuses a configuration that leaves something open: without TLS or an access
	// file, with plain text, or with a file that is not enforced.
	Secure bool
	// TLSCert and TLSKey are the files, in PEM, with the node's certificate and its key.
	// With them both listeners speak TLS. The files are read anew when they change.
	TLSCert, TLSKey string
	// TLSCA is the file with the authorities of other certificates: those of clients, and
	// in a cluster those of nodes, which are for node.CLUSTER.quern.internal. "quern cert"
	// makes all of them.
	TLSCA string
	// AllowPlaintext has the listeners take plain text beside TLS, also from nodes.
	AllowPlaintext bool
	// Shards is the number of shards of a new store: a power of two, at most
	// 65,536; default 256, and 64 on the embedded store and in memory without Listen.
	// With fewer, more commands share a batch. It cannot be changed later: an existing
	// store with another number is refused, and 0 takes what it has.
	Shards uint32
	// ResidentLimit is the number of grains kept in memory; default one for each
	// 2 KiB of memory. Beyond it the least recently used ones are evicted, and
	// loaded again when they are called. The memory is the least of the
	// machine's, that of the process's control group, and twice GOMEMLIMIT.
	ResidentLimit int
	// MinFreeBytes is the free disk space below which a store in DataDir refuses
	// writes; default 256 MiB, or an eighth of a smaller disk. A negative value
	// switches the check off.
	MinFreeBytes int64
	// BackupDir is the folder below which callers over Listen and HTTP may have the node write
	// backups of the store in DataDir; without it they may not. [Node.Backup] writes anywhere.
	BackupDir string
	// Kinds are the program's own kinds of grains; see package grains.
	Kinds []*grains.Kind
	// Paused starts the node without delivering messages or reminders, for example because a
	// handler ends the process. Each shard that the node takes is paused as by
	// [Node.PauseGrains], also for later owners, until [Node.ResumeGrains].
	Paused bool
	// Logger gets changes of state and defects; by default nothing is logged.
	Logger *slog.Logger
	// Metrics is the set in which the node registers its metrics; by default one
	// of its own, see [Node.Metrics].
	Metrics *metrics.Set
}
