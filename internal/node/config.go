package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster/consul"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/text/localpath"
	"github.com/quern-io/quern/internal/text/placeholder"
	"github.com/quern-io/quern/internal/text/secret"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/postgres"
)

// Config.Store is either one of these values or a PostgreSQL URL; see quern.Config.
const (
	StoreMemory     = "memory"
	StoreEmbedded   = "embedded"
	StoreReplicated = "replicated"
)

// The values of Config.Reads.
const (
	ReadsLeased    = "leased"
	ReadsConfirmed = "confirmed"
)

// The values of Config.Placement.
const (
	PlacementSpread = "spread"
	PlacementLeader = "leader"
)

// minRetention is the minimum of Config.IdempotencyRetention. A result must outlast the automatic
// retries of its call, and the run of a slow handler.
const minRetention = time.Minute

// ErrConfig is exported to programs as quern.ErrConfig.
var ErrConfig = backups.ErrConfig

// Config mirrors quern.Config, which documents the fields.
type Config struct {
	DataDir, Store, Reads   string
	Placement               string
	Listen, HTTP, Advertise string
	Consul, Cluster, Node   string
	Zone                    string
	Credentials             string
	Access                  string
	Secure, Insecure        bool
	TLSCert, TLSKey, TLSCA  string
	AllowPlaintext          bool
	AllowOrigins            []string
	Shards                  uint32
	ResidentLimit           int
	MemoryBudget            int64
	MaxFollowers            int
	IdempotencyRetention    time.Duration
	TaskLimit               int
	SlowHandlerLimit        int
	TaskGrace               time.Duration
	MinFreeBytes            int64
	BackupDir               string
	BackupEvery             time.Duration
	BackupKeep              int
	BackupContinuous        bool
	BackupWithoutLog        bool
	Kinds                   []*grains.Kind
	Interceptors            []grains.Interceptor
	Paused                  bool
	AcceptTypes             bool
	Logger                  *slog.Logger
	Metrics                 *metrics.Set
	TracerProvider          trace.TracerProvider
}

// kindNames returns the names of Kinds.
func (c Config) kindNames() []string {
	names := make([]string, len(c.Kinds))
	for i, k := range c.Kinds {
		names[i] = string(k.Name())
	}
	return names
}

// withDefaults validates the configuration and returns a copy with defaults applied. withDefaults
// also returns the configured kinds in the form that the runtime uses.
func (c Config) withDefaults() (Config, []actors.Kind, error) {
	switch {
	case c.Store != "":
	case c.clustered():
		c.Store = StoreReplicated
	default:
		c.Store = StoreEmbedded
	}
	c = c.withCredentials()
	if err := c.validate(); err != nil {
		return c, nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	kinds, err := hidden.Of[grains.Kind]().Engines(c.Kinds)
	if err != nil {
		return c, nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if c.clustered() && c.Listen == "" {
		c.Listen = "127.0.0.1:0"
	}
	if c.Node == "" {
		host, err := os.Hostname()
		if err != nil {
			return c, nil, fmt.Errorf("%w: cannot determine the host name (%w); set Node", ErrConfig, err)
		}
		c.Node = host
	}
	if !validNode(c.Node) {
		return c, nil, fmt.Errorf("%w: invalid node name %q: must be 1 to 255 printable ASCII characters without spaces", ErrConfig, c.Node)
	}
	if c.Zone != "" && !validNode(c.Zone) {
		return c, nil, fmt.Errorf("%w: invalid zone %q: must be 1 to 255 printable ASCII characters without spaces", ErrConfig, c.Zone)
	}
	if c.ResidentLimit == 0 {
		c.ResidentLimit = residentDefault()
	}
	if c.MemoryBudget == 0 {
		c.MemoryBudget = budgetDefault(c.Store, machine.FindMemory().Bytes)
	}
	if c.MaxFollowers == 0 {
		c.MaxFollowers = followersDefault(machine.FindMemory().Bytes)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Metrics == nil {
		c.Metrics = metrics.NewSet()
	}
	return c, kinds, nil
}

func (c Config) validate() error {
	if err := c.validateCluster(); err != nil {
		return err
	}
	if err := c.validateTLS(); err != nil {
		return err
	}
	if err := c.validateBackups(); err != nil {
		return err
	}
	if err := c.validateExpanded(); err != nil {
		return err
	}
	if _, err := server.ParseOrigins(c.AllowOrigins); err != nil {
		return err
	}
	switch {
	case c.Store != StoreEmbedded && c.Store != StoreReplicated && c.Store != StoreMemory && !c.postgres():
		return errors.New("unknown store: use embedded, replicated, memory or postgres://…") // the value may have a password in any form
	case c.postgres() && c.postgresOptions().Check() != nil:
		return c.postgresOptions().Check()
	case c.Reads != "" && c.Reads != ReadsLeased && c.Reads != ReadsConfirmed:
		return fmt.Errorf("invalid reads mode %q: must be %s or %s", c.Reads, ReadsLeased, ReadsConfirmed)
	case c.Reads == ReadsConfirmed && !c.postgres() && c.Store != StoreReplicated:
		return fmt.Errorf("store %s does not support confirmed reads: use replicated, postgres://…, or leased reads", c.Store)
	case (c.Store == StoreEmbedded || c.Store == StoreReplicated) && c.DataDir == "":
		return fmt.Errorf("the %s store needs DataDir", c.Store)
	case c.Shards != 0 && !keyspace.ValidShards(c.Shards):
		return fmt.Errorf("invalid number of shards %d: must be a power of two no greater than %d", c.Shards, keyspace.MaxShards)
	case c.Secure && c.Insecure:
		return errors.New("the settings --secure and --insecure (Config.Secure and Config.Insecure) contradict each other: remove one")
	case c.Secure && (c.Access == "" || c.TLSCert == "" || c.AllowPlaintext):
		return errors.New("secure mode requires an access file and a TLS certificate, and does not allow plaintext")
	case c.Secure && c.postgres() && !c.postgresOptions().Secured():
		return errors.New("secure mode requires TLS to PostgreSQL, with a verified certificate: use sslmode=verify-full in its URL, or set PGSSLMODE")
	case c.Secure && c.clustered() && !consul.Secured(c.Consul):
		return errors.New("secure mode requires TLS to Consul unless the agent is on this machine: prefix its address with https://")
	case c.Access != "" && c.clustered() && c.TLSCert == "":
		return errors.New("in a cluster, an access file requires node certificates: without them any client could act as a node")
	case slices.ContainsFunc(c.Interceptors, func(i grains.Interceptor) bool { return i == nil }):
		return errors.New("an element of Interceptors is nil")
	case c.ResidentLimit < 0:
		return fmt.Errorf("invalid resident limit %d: must not be negative", c.ResidentLimit)
	case c.TaskLimit < 0:
		return fmt.Errorf("invalid task limit %d: must not be negative", c.TaskLimit)
	case c.SlowHandlerLimit < 0:
		return fmt.Errorf("invalid slow handler limit %d: must not be negative", c.SlowHandlerLimit)
	case c.MemoryBudget < 0:
		return fmt.Errorf("invalid memory budget %d: must not be negative", c.MemoryBudget)
	case c.MaxFollowers < 0:
		return fmt.Errorf("invalid limit of followers %d: must not be negative", c.MaxFollowers)
	case c.IdempotencyRetention != 0 && c.IdempotencyRetention < minRetention:
		return fmt.Errorf("invalid idempotency retention %v: must be at least %v", c.IdempotencyRetention, minRetention)
	default:
		return nil
	}
}

// validateExpanded checks the settings in which a variable's own name would be accepted in place of its value.
func (c Config) validateExpanded() error {
	checkTarget := localpath.CheckExpanded
	if localpath.IsBucket(c.BackupDir) {
		checkTarget = func(url string) error { return placeholder.Check(secret.Hide(url)) }
	}
	for _, setting := range []struct {
		name string
		err  error
	}{
		{"data directory", localpath.CheckExpanded(c.DataDir)},
		{"target for backups", checkTarget(c.BackupDir)},
		{"node name", placeholder.Check(c.Node)},
		{"zone", placeholder.Check(c.Zone)},
		{"address to advertise", placeholder.Check(c.Advertise)},
	} {
		if setting.err != nil {
			return fmt.Errorf("invalid %s: %w", setting.name, setting.err)
		}
	}
	return nil
}

// backupPolicy returns the policy that the settings describe. Each replaces only its own default, except that no setting
// makes the node delete a backup that nobody has agreed to lose.
func (c Config) backupPolicy() backups.Policy {
	switch {
	case c.BackupDir == "":
		return backups.Policy{}
	case c.BackupEvery == 0 && c.BackupKeep == 0 && !c.BackupContinuous && !c.BackupWithoutLog:
		return backups.DefaultPolicy
	}
	p := backups.Policy{Every: max(cmp.Or(c.BackupEvery, backups.DefaultPolicy.Every), 0), Keep: max(c.BackupKeep, 0)}
	p.Continuous = c.BackupContinuous || (p.Every > 0 && !c.BackupWithoutLog)
	if c.BackupEvery == 0 && p.Keep > 0 { // the daily backups must not take the places of the requested ones
		p.Automatic = true
		p.Requested = backup.Retention{Keep: p.Keep, Log: c.BackupContinuous}
	}
	return p
}

// keepsHistory reports whether the node has a continuous backup, from which it can read past states.
func (c Config) keepsHistory() bool { return c.backupPolicy().Continuous && !c.postgres() }

// validateBackups checks the settings that concern backups.
func (c Config) validateBackups() error {
	used := c.BackupDir != "" || c.BackupEvery > 0 || c.BackupKeep > 0 || c.BackupContinuous
	switch {
	case used && c.Store == StoreMemory:
		return errors.New("backups require a durable store, but the memory store keeps data only while the process runs")
	case c.BackupContinuous && c.postgres():
		return backups.ErrNoLog
	case used && c.DataDir == "":
		return backups.ErrNoMirror
	case c.BackupEvery > 0 && c.BackupEvery < backups.MinEvery:
		return fmt.Errorf("invalid backup interval %v: must be at least %v", c.BackupEvery, backups.MinEvery)
	case c.BackupContinuous && c.BackupWithoutLog:
		return errors.New("BackupContinuous and BackupWithoutLog contradict each other: remove one")
	case used && c.BackupDir == "":
		return errors.New("BackupEvery, BackupKeep and BackupContinuous need a target: set BackupDir")
	default:
		return nil
	}
}

// listens reports whether the node has a listener.
func (c Config) listens() bool { return c.Listen != "" || c.HTTP != "" }

// clustered reports whether the node joins a cluster.
func (c Config) clustered() bool { return c.Consul != "" || c.Cluster != "" }

// validateCluster checks the settings that concern clusters.
func (c Config) validateCluster() error {
	switch {
	case c.Placement != "" && c.Placement != PlacementSpread && c.Placement != PlacementLeader:
		return fmt.Errorf("invalid placement %q: must be %s or %s", c.Placement, PlacementSpread, PlacementLeader)
	case c.Placement == PlacementLeader && c.Store == StoreMemory:
		return errors.New("the placement leader needs a durable store: with the memory store, the loss of one node would lose all data")
	case !c.clustered() && c.Store == StoreReplicated:
		return errors.New("the replicated store requires a cluster: set Consul and Cluster, or use the embedded store")
	case !c.clustered():
		return nil
	case c.Consul == "":
		return fmt.Errorf("cluster %q needs Consul: set Consul to the address of a Consul agent", c.Cluster)
	case strayAt(c.Consul):
		return errors.New("invalid address of Consul: write http://USER:PASSWORD@HOST:PORT with an escaped password, or set CONSUL_HTTP_AUTH")
	case c.Cluster == "":
		return errors.New("missing cluster name: set Cluster together with Consul")
	case !consul.ValidCluster(c.Cluster):
		return fmt.Errorf("invalid cluster name %q: must be 1 to 40 lower-case letters, digits and hyphens, with no hyphen at either end", c.Cluster)
	case c.Store == StoreReplicated && c.Advertise == "" && anyAddress(c.Listen):
		return fmt.Errorf("other nodes cannot reach the wildcard address %s: listen on a specific address (--listen), or advertise one (--advertise)", c.Listen)
	case c.Store == StoreEmbedded:
		return errors.New("the embedded store cannot be used with Consul, because no other node could take over a failed node's shards; use replicated, postgres://… or memory")
	default:
		return nil
	}
}

// strayAt reports whether an address has an @ that does not end the user and the password of a URL. The errors of
// its connections would then show the password as a part of the host or the path.
func strayAt(address string) bool {
	u, err := url.Parse(address)
	return strings.Contains(address, "@") && (err != nil || (u.User == nil && u.Scheme != "unix"))
}

// anyAddress reports whether the given listen address is a wildcard address.
func anyAddress(listen string) bool {
	host, _, err := net.SplitHostPort(listen)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}

// postgres reports whether Store is the URL of a PostgreSQL server.
func (c Config) postgres() bool {
	return strings.HasPrefix(c.Store, "postgres://") || strings.HasPrefix(c.Store, "postgresql://")
}

func (c Config) postgresOptions() postgres.Options {
	return postgres.Options{URL: c.Store, Shards: c.Shards, Cluster: c.Cluster, Secure: c.Secure, Logger: c.Logger, Metrics: c.Metrics}
}

func validNode(name string) bool {
	for _, c := range []byte(name) {
		if c <= ' ' || c > '~' {
			return false
		}
	}
	return name != "" && len(name) <= 255
}

// budgetDefault returns the budget that keeps the resident data and the store together within half of
// the heap's limit. The other half is for calls in progress and for garbage. With less room for
// garbage, collecting it costs more than a larger cache saves. memory is 0 if it is unknown.
func budgetDefault(store string, memory uint64) int64 {
	const unknown = 256 << 20
	live := int64(memory / machine.HeapShare / 2)
	if store == StoreEmbedded || store == StoreReplicated {
		live = max(live-embedded.Footprint(memory), live/4)
	}
	return cmp.Or(live, unknown)
}

// residentDefault returns the default limit on resident grains, which is one grain per 2 KiB of
// memory. An idle counter with a short key takes about 200 bytes. At the limit, such counters use
// a tenth of the memory, which leaves room for larger states.
func residentDefault() int {
	const perGrain, unknown = 2 << 10, 100_000
	return cmp.Or(int(machine.FindMemory().Bytes/perGrain), unknown)
}

// names returns the host names under which the node is advertised.
func (c Config) names() []string {
	host, _, err := net.SplitHostPort(c.Advertise)
	if err != nil {
		host = c.Advertise
	}
	return []string{host}
}
