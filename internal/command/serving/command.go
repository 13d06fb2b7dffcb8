package serving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/alecthomas/kong"
	"github.com/coreos/go-systemd/v22/daemon"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/command/job"
	"github.com/quern-io/quern/internal/observe/logqueue"
	"github.com/quern-io/quern/internal/observe/readiness"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/text/secret"
	"github.com/quern-io/quern/keyspace"
)

const (
	defaultData = "./quern-data"
	// exitTime is how long systemd is asked to wait for the process beyond the drain timeout.
	exitTime = 10 * time.Second
)

// Command is the serve command.
type Command struct {
	// These fields are those of serve.Program.
	Kinds        []*grains.Kind                                           `kong:"-"`
	Interceptors []grains.Interceptor                                     `kong:"-"`
	Start        func(context.Context, *quern.Node) (http.Handler, error) `kong:"-"`

	Listen        string         `default:"127.0.0.1:7411" env:"QUERN_LISTEN" placeholder:"HOST:PORT" help:"Address to listen on for gRPC. Port 0 picks a free port."`
	HTTP          string         `name:"http" default:"127.0.0.1:7412" env:"QUERN_HTTP" placeholder:"HOST:PORT" help:"Address to listen on for HTTP: the JSON API, metrics and health checks."`
	Web           string         `default:"127.0.0.1:8080" env:"QUERN_WEB" placeholder:"HOST:PORT" help:"Address to listen on for the program's own HTTP routes, if it has any."`
	Advertise     string         `env:"QUERN_ADVERTISE" placeholder:"HOST:PORT" help:"Address at which clients and other nodes can reach this node's gRPC listener (default: the listener's address)."`
	Data          string         `env:"QUERN_DATA" placeholder:"DIR" local:"" help:"Data directory on a local disk. It must be empty or have been created by Quern. The default is ./quern-data, except that --store memory needs no directory."`
	Store         string         `env:"QUERN_STORE" placeholder:"STORE" suggest:"embedded,replicated,memory" help:"Where to store the grains' states: embedded (in the data directory), replicated (in the data directories of all nodes), a postgres://… URL, or memory (default embedded; replicated with --consul)."`
	Reads         string         `default:"leased" enum:"leased,confirmed" env:"QUERN_READS" placeholder:"HOW" help:"How a node verifies that it owns a shard before it replies: 'leased' relies on the shard's lease, and 'confirmed' asks the store each time. Use 'confirmed' on machines that may be suspended or restored from a snapshot."`
	Placement     string         `default:"spread" enum:"spread,leader" env:"QUERN_PLACEMENT" placeholder:"HOW" help:"Which nodes own the shards: 'spread' gives each node an equal share, and 'leader' gives all of them to one node, once all nodes have that setting. Choose 'leader' if one machine can run all handlers."`
	Consul        string         `env:"QUERN_CONSUL" placeholder:"HOST:PORT" help:"Address of one Consul agent, preferably the local one. Do not use a load balancer in front of several agents."`
	Cluster       string         `env:"QUERN_CLUSTER" placeholder:"NAME" help:"Name of the cluster to join."`
	Node          string         `env:"QUERN_NODE" placeholder:"NAME" help:"Name of this node (default: the host name)."`
	Zone          string         `env:"QUERN_ZONE" placeholder:"NAME" help:"Availability zone or rack of this node. The replicated store spreads its voters over the zones."`
	Credentials   string         `env:"QUERN_CREDENTIALS" placeholder:"DIR" local:"" help:"The directory 'node' from 'quern credentials'. Its files are the defaults of --access, --tls-cert, --tls-key and --tls-ca."`
	Access        string         `env:"QUERN_ACCESS" placeholder:"FILE" local:"" help:"Access file that defines each user's rights. It is reloaded when it changes."`
	Secure        bool           `env:"QUERN_SECURE" help:"Refuse to start unless the node is secured. The node then needs --tls-cert and an --access file that has 'enforce: true', and must not use --allow-plaintext."`
	Insecure      bool           `env:"QUERN_INSECURE" help:"Serve anyone who can reach the node, unless it enforces an access file. Without this setting, --listen and --http need credentials for any address but loopback."`
	TLSCert       string         `name:"tls-cert" env:"QUERN_TLS_CERT" placeholder:"FILE" local:"" help:"TLS certificate of this node. Enables TLS on both listeners. The TLS files are reloaded when they change."`
	TLSKey        string         `name:"tls-key" env:"QUERN_TLS_KEY" placeholder:"FILE" local:"" help:"Private key for --tls-cert."`
	TLSCA         string         `name:"tls-ca" env:"QUERN_TLS_CA" placeholder:"FILE" local:"" help:"Certificate authorities for verifying clients and other nodes. Without --access, every caller needs a certificate."`
	AllowPlain    bool           `name:"allow-plaintext" env:"QUERN_ALLOW_PLAINTEXT" help:"Accept plain-text connections as well as TLS on the same ports. Except on loopback, this needs --insecure."`
	AllowOrigins  []string       `name:"allow-origin" env:"QUERN_ALLOW_ORIGIN" placeholder:"ORIGIN" help:"Web origin, such as https://app.example.com, whose pages may call the HTTP listener from a browser (CORS). Separate several origins with commas. By default, no origin is allowed."`
	Shards        *uint32        `env:"QUERN_SHARDS" placeholder:"N" help:"Number of shards to create in a new store. It must be a power of two. An existing store keeps the number that it was created with. The default is 64, or 256 for the memory store. Choose more for a cluster that may grow beyond eight nodes or 64 processors."`
	ResidentLimit int            `env:"QUERN_RESIDENT_LIMIT" placeholder:"N" help:"Number of grains to keep in memory (default: one per 2 KiB of memory)."`
	MemoryBudget  byteSize       `env:"QUERN_MEMORY_BUDGET" placeholder:"SIZE" help:"Memory for grains and for the cached entries of tables and feeds, such as 512MiB (default: a quarter of the memory, minus the store's caches)."`
	MaxFollowers  int            `env:"QUERN_MAX_FOLLOWERS" placeholder:"N" help:"Limit on the followers and watchers of this node's grains (default: one for every 8 KiB of memory, up to 250,000)."`
	Retention     time.Duration  `name:"idempotency-retention" default:"24h" env:"QUERN_IDEMPOTENCY_RETENTION" placeholder:"D" help:"How long to keep the result of a write with an idempotency key, at least 1m. Use the same value on all nodes."`
	TaskLimit     int            `env:"QUERN_TASK_LIMIT" placeholder:"N" help:"Number of tasks to run at the same time. Further tasks wait in the store (default: one for each 32 KiB of the memory budget beyond 24 MiB)."`
	HandlerLimit  int            `name:"slow-handler-limit" env:"QUERN_SLOW_HANDLER_LIMIT" placeholder:"N" help:"Number of slow handlers to run for messages at the same time. Further messages wait in the store (default: one for each 32 KiB of the memory budget)."`
	TaskGrace     time.Duration  `env:"QUERN_TASK_GRACE" placeholder:"D" help:"How long a stop waits for running tasks; negative for not at all (default: four fifths of the drain timeout)."`
	BackupDir     string         `env:"QUERN_BACKUP_DIR" placeholder:"DIR" local:"or-bucket" help:"Directory or s3://BUCKET/PREFIX in which the node stores backups. By default, it writes one every day, with the log if the store has one, and keeps the newest three of those (default: none, which disables backups of the running node)."`
	BackupEvery   *time.Duration `env:"QUERN_BACKUP_EVERY" placeholder:"D" help:"Interval between backups to --backup-dir, such as 1h, or 0 for none. In a cluster, one node writes each backup (default: 24h)."`
	BackupKeep    *int           `env:"QUERN_BACKUP_KEEP" placeholder:"N" help:"Number of backups to keep in --backup-dir, or 0 for all. Older ones are deleted after each successful backup (default: 3 daily ones, or all with --backup-every or --backup-continuous)."`
	Continuous    *bool          `name:"backup-continuous" env:"QUERN_BACKUP_CONTINUOUS" help:"Also copy all commits to --backup-dir, once a second, so that any time since the oldest backup can be restored (default: on, unless the store has no log or --backup-every is 0)."`
	Paused        bool           `env:"QUERN_PAUSED" help:"Pause messages, reminders and tasks in the shards that this node acquires, until you run 'quern grain resume'."`
	AcceptTypes   bool           `env:"QUERN_ACCEPT_TYPES" help:"Start even if the types of the kinds may misread or lose stored data."`
	StartGrace    time.Duration  `env:"QUERN_START_GRACE" placeholder:"D" help:"How long /readyz waits for the program's Start to return; negative for not at all (default: 2m)."`
	DrainTimeout  time.Duration  `default:"25s" env:"QUERN_DRAIN_TIMEOUT" placeholder:"D" help:"How long to wait for calls and tasks in progress during shutdown."`
	LogFormat     string         `default:"text" enum:"text,json" env:"QUERN_LOG_FORMAT" placeholder:"FORMAT" help:"Log format: text or json."`
	LogLevel      slog.Level     `default:"info" env:"QUERN_LOG_LEVEL" placeholder:"LEVEL" suggest:"debug,info,warn,error" help:"Minimum level to log: debug, info, warn or error."`
	Config        settingsFile   `env:"QUERN_CONFIG" placeholder:"FILE" help:"YAML configuration file whose keys are the names of these flags."`

	opened func(ctx context.Context, cfg quern.Config) (node, error) // set by tests; nil means quern.Open
}

// node has the methods of a running node that the command uses.
type node interface {
	Name() string
	GRPCAddr() string
	HTTPAddr() string
	Close(ctx context.Context) error
}

// Run is called by kong. It runs the node until SIGINT, SIGTERM or the end of ctx.
func (k *Command) Run(ctx context.Context, parsed *kong.Context) error {
	for _, addr := range []*string{&k.Listen, &k.HTTP, &k.Web, &k.Advertise, &k.Consul} {
		*addr = bracketIPv6(*addr)
	}
	command := cli.Selected(parsed)
	if err := checkVariables(command, os.Environ()); err != nil {
		return err
	}
	if err := cli.ResolvePaths(command); err != nil {
		return err
	}
	if err := k.check(); err != nil {
		return err
	}
	k.keepDevHistory()
	job.OutliveReaders()
	log, lines := logqueue.ToWriter(parsed.Stderr, k.logHandler)
	defer func() { _ = lines.Flush(context.WithoutCancel(ctx)) }() // which only the end of its context can fail
	k.ignoreClientCA(ctx, log, parsed)
	warnAboutPasswords(ctx, log, parsed)
	k.warnAboutPorts(ctx, log)
	if k.Advertise != "" && !loopback(k.Advertise) && loopback(k.Listen) {
		log.WarnContext(ctx, "other machines cannot reach --advertise without a proxy, because --listen is a loopback address",
			slog.String("advertise", k.Advertise), slog.String("listen", k.Listen))
	}
	logMemory(ctx, log)
	machine.RelaxTimers(timerSlack(os.DirFS(k.dataDir()), machine.FindMemory().Bytes))
	defer cli.TidyVariables("CONSUL_", "PG")() // the client libraries read these variables when the node opens
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	again := make(chan struct{})
	defer job.OnStop(func() { cancel(nil) }, func() { close(again) })()

	provider, flushSpans := startTracing(ctx, log, parsed.Model.Name)
	defer flushSpans()
	routes := k.newWeb(log, func(err error) { cancel(webError{err}) })
	n, err := k.open(readiness.With(ctx, &routes.link), log, provider)
	_ = k.reportToDev(err) // without a report, "quern dev" only makes no offer
	if err != nil {
		if ctx.Err() != nil && errors.Is(err, context.Canceled) {
			return nil // the node was told to stop during startup
		}
		return startError(err)
	}
	if err := k.startProgram(ctx, n, routes); err != nil {
		cancel(nil)
		return errors.Join(err, k.drain(ctx, n, routes, again))
	}
	file := nodeFile{Node: n.Name(), GRPC: n.GRPCAddr(), HTTP: n.HTTPAddr(), Web: routes.addr, PID: os.Getpid()}
	if dir := k.dataDir(); dir != "" {
		if err := file.publish(ctx, log, dir); err != nil {
			return errors.Join(fmt.Errorf("--data %s: %w", dir, err), k.drain(ctx, n, routes, again))
		}
	}
	log.InfoContext(ctx, "node is ready", slog.String("node", file.Node), slog.String("grpc", file.GRPC),
		slog.String("http", file.HTTP), slog.String("store", k.storeName()), slog.String("data", k.dataDir()))
	if file.Web != "" {
		log.InfoContext(ctx, "program is ready", slog.String("web", "http://"+file.Web))
	}
	notify(ctx, log, daemon.SdNotifyReady)
	routes.followNode(ctx)
	notify(ctx, log, daemon.SdNotifyStopping)
	notify(ctx, log, fmt.Sprint("EXTEND_TIMEOUT_USEC=", (k.DrainTimeout+exitTime).Microseconds()))
	log.InfoContext(ctx, "node is stopping", slog.String("node", file.Node), slog.Duration("drain_timeout", k.DrainTimeout))
	if err := k.drain(ctx, n, routes, again); err != nil {
		return err
	}
	if failed, ok := errors.AsType[webError](context.Cause(ctx)); ok {
		return fmt.Errorf("--web %s: %w", k.Web, failed)
	}
	log.InfoContext(ctx, "node has stopped", slog.String("node", file.Node))
	if dir := k.dataDir(); dir != "" {
		return file.remove(dir)
	}
	return nil
}

// warnAboutPorts logs what the settings leave unprotected on the network. The node itself refuses all other such settings.
func (k *Command) warnAboutPorts(ctx context.Context, log *slog.Logger) {
	for _, addr := range []string{k.Listen, k.HTTP} {
		switch {
		case loopback(addr):
		case k.Insecure:
			log.WarnContext(ctx, "listening on a non-loopback address with --insecure", slog.String("addr", addr))
		case k.Access != "" && !k.hasCertificate():
			log.WarnContext(ctx, "listening on a non-loopback address in plain text", slog.String("addr", addr))
		}
	}
}

func (k *Command) hasCertificate() bool { return k.TLSCert != "" || k.Credentials != "" }

// ignoreClientCA lets a node without a certificate start even if QUERN_TLS_CA is set. The client
// commands read the same variable, so the variable may have been set for those commands and not
// for the node.
func (k *Command) ignoreClientCA(ctx context.Context, log *slog.Logger, parsed *kong.Context) {
	// parsed.Path includes the flags that were set on the command line or in the settings file,
	// but not the flags that were set by environment variables.
	named := slices.ContainsFunc(parsed.Path, func(at *kong.Path) bool { return at.Flag != nil && at.Flag.Name == "tls-ca" })
	if k.TLSCA == "" || k.hasCertificate() || named {
		return
	}
	k.TLSCA = ""
	log.WarnContext(ctx, "environment variable ignored: this node has no certificate and does not use TLS", slog.String("name", "QUERN_TLS_CA"))
}

// notify reports the node's state to systemd, if systemd started the process.
func notify(ctx context.Context, log *slog.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.WarnContext(ctx, "notifying systemd failed", slog.String("state", state), slog.Any("err", err))
	}
}

// open starts the node. If the start fails, open leaves no new directory behind.
func (k *Command) open(ctx context.Context, log *slog.Logger, provider trace.TracerProvider) (node, error) {
	undo := func() {}
	// The embedded and replicated stores create the directory themselves.
	if dir := k.dataDir(); dir != "" && k.store() != quern.StoreEmbedded && k.store() != quern.StoreReplicated {
		var err error
		if undo, err = claimDir(dir); err != nil {
			return nil, err
		}
	}
	open := k.opened
	if open == nil {
		open = func(ctx context.Context, cfg quern.Config) (node, error) { return quern.Open(ctx, cfg) }
	}
	cfg := k.config(log)
	cfg.TracerProvider = provider
	n, err := open(ctx, cfg)
	if err != nil {
		undo()
		return nil, err
	}
	return n, nil
}

// drain closes the node within the drain timeout. drain gives up immediately if the given channel
// is closed, which means that a second signal has arrived.
func (k *Command) drain(ctx context.Context, n node, routes *web, again <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.DrainTimeout)
	defer cancel()
	closed := make(chan error, 1)
	go func() {
		routes.leave(ctx, min(finishTimeout, k.DrainTimeout/10))
		var stopping sync.WaitGroup
		stopping.Go(func() { routes.stop(ctx) }) // its event streams end when the node closes
		err := n.Close(ctx)
		stopping.Wait()
		closed <- err
	}()
	select {
	case err := <-closed:
		if err != nil {
			return &cli.NodeError{Err: fmt.Errorf("the node did not stop cleanly (--drain-timeout %v): %w", k.DrainTimeout, err)}
		}
		return nil
	case <-again:
		return errors.New("received a second signal and stopped immediately, without waiting for calls in progress")
	}
}

// store returns the value of --store, or its default.
func (k *Command) store() string {
	switch {
	case k.Store != "":
		return k.Store
	case k.Consul != "":
		return quern.StoreReplicated
	default:
		return quern.StoreEmbedded
	}
}

// postgres reports whether the store is a PostgreSQL server.
func (k *Command) postgres() bool {
	return strings.HasPrefix(k.Store, "postgres://") || strings.HasPrefix(k.Store, "postgresql://")
}

// storeName returns the name of the store for the log. It never returns a URL, which may contain a
// password.
func (k *Command) storeName() string {
	if k.postgres() {
		return "postgres"
	}
	return k.store()
}

// dataDir returns the directory for node.json, or "" if the node has no data directory.
func (k *Command) dataDir() string {
	if k.Data == "" && k.store() != quern.StoreMemory {
		return defaultData
	}
	return k.Data
}

func (k *Command) config(log *slog.Logger) quern.Config {
	cfg := quern.Config{
		DataDir: k.dataDir(), Store: k.store(), Reads: k.Reads, Placement: k.Placement, Listen: k.Listen, HTTP: k.HTTP, Advertise: k.Advertise,
		Consul: k.Consul, Cluster: k.Cluster, Node: k.Node, Zone: k.Zone, Credentials: k.Credentials, Access: k.Access, Secure: k.Secure, Insecure: k.Insecure,
		TLSCert: k.TLSCert, TLSKey: k.TLSKey, TLSCA: k.TLSCA, AllowPlaintext: k.AllowPlain, ResidentLimit: k.ResidentLimit, BackupDir: k.BackupDir, Kinds: k.Kinds, Logger: log,
		Interceptors: k.Interceptors,
		AcceptTypes:  k.AcceptTypes,
		Paused:       k.Paused, MemoryBudget: int64(k.MemoryBudget), MaxFollowers: k.MaxFollowers, IdempotencyRetention: k.Retention, TaskLimit: k.TaskLimit, AllowOrigins: k.AllowOrigins,
		SlowHandlerLimit: k.HandlerLimit, TaskGrace: k.TaskGrace,
	}
	// A flag's zero is a choice, for which Config has a negative value.
	if k.BackupEvery != nil {
		cfg.BackupEvery = cmp.Or(*k.BackupEvery, -1)
	}
	if k.BackupKeep != nil {
		cfg.BackupKeep = cmp.Or(*k.BackupKeep, -1)
	}
	if k.Continuous != nil {
		cfg.BackupContinuous, cfg.BackupWithoutLog = *k.Continuous, !*k.Continuous
	}
	if k.Shards != nil {
		cfg.Shards = *k.Shards
	}
	return cfg
}

func (k *Command) check() error {
	for _, a := range []struct{ flag, addr string }{{"--listen", k.Listen}, {"--http", k.HTTP}, {"--advertise", k.Advertise}} {
		if a.flag == "--advertise" && a.addr == "" {
			continue
		}
		if _, port, err := net.SplitHostPort(a.addr); err != nil || port == "" {
			return cli.Usagef("%s %q: must be HOST:PORT", a.flag, a.addr)
		}
	}
	switch {
	case k.Shards != nil && !keyspace.ValidShards(*k.Shards):
		return cli.Usagef("--shards %d: must be a power of two up to %d", *k.Shards, keyspace.MaxShards)
	case k.ResidentLimit < 0:
		return cli.Usagef("--resident-limit %d: must not be negative", k.ResidentLimit)
	case k.MemoryBudget != 0 && k.MemoryBudget < 1<<20:
		return cli.Usagef("--memory-budget %d: must be at least 1MiB; a number without a unit means bytes", k.MemoryBudget)
	case k.MaxFollowers < 0:
		return cli.Usagef("--max-followers %d: must not be negative", k.MaxFollowers)
	case k.Retention != 0 && k.Retention < time.Minute:
		return cli.Usagef("--idempotency-retention %v: must be at least 1m", k.Retention)
	case k.TaskLimit < 0:
		return cli.Usagef("--task-limit %d: must not be negative", k.TaskLimit)
	case k.HandlerLimit < 0:
		return cli.Usagef("--slow-handler-limit %d: must not be negative", k.HandlerLimit)
	case k.DrainTimeout <= 0:
		return cli.Usagef("--drain-timeout %v: must be greater than 0", k.DrainTimeout)
	}
	if err := k.checkStore(); err != nil {
		return err
	}
	return k.checkBackups()
}

// checkBackups checks the flags that concern backups.
func (k *Command) checkBackups() error {
	every, keep, continuous := orZero(k.BackupEvery), orZero(k.BackupKeep), orZero(k.Continuous)
	var flag string
	switch {
	case every != 0:
		flag = "--backup-every"
	case keep != 0:
		flag = "--backup-keep"
	case continuous:
		flag = "--backup-continuous"
	case k.BackupDir != "":
		flag = "--backup-dir"
	default:
		return nil
	}
	switch {
	case k.store() == quern.StoreMemory:
		return cli.Usagef("%s: requires a durable store, but --store memory keeps data only while the process runs", flag)
	case every != 0 && every < time.Second:
		return cli.Usagef("--backup-every %v: must be at least 1s, or 0", every)
	case continuous && k.postgres():
		return cli.Usagef("--backup-continuous: requires the embedded or the replicated store; on PostgreSQL, archive the server's write-ahead log")
	case keep < 0:
		return cli.Usagef("--backup-keep %d: must not be negative", keep)
	case k.BackupDir == "":
		return cli.Usagef("%s: requires --backup-dir", flag)
	}
	return nil
}

// orZero returns the value of an optional flag.
func orZero[T any](flag *T) (value T) {
	if flag != nil {
		value = *flag
	}
	return value
}

// checkStore checks --store together with --consul and --cluster.
func (k *Command) checkStore() error {
	switch {
	case k.Consul != "" && k.Store == quern.StoreEmbedded:
		return cli.Usagef("--store embedded: cannot be used with --consul, because no other node could take over a lost node's shards; omit --store")
	case k.Consul == "" && k.Store == quern.StoreReplicated:
		return cli.Usagef("--store replicated: requires --consul and --cluster")
	case k.store() != quern.StoreEmbedded && k.store() != quern.StoreReplicated && k.store() != quern.StoreMemory && !k.postgres():
		return cli.Usagef("--store: must be embedded, replicated, memory or postgres://…") // the value may have a password in any form
	case k.Consul != "" && k.Cluster == "":
		return cli.Usagef("--consul: name the cluster to join with --cluster")
	case k.Consul == "" && k.Cluster != "":
		return cli.Usagef("--cluster %s: requires --consul", k.Cluster)
	}
	return nil
}

func (k *Command) logHandler(w io.Writer) slog.Handler {
	options := &slog.HandlerOptions{Level: k.LogLevel}
	if k.LogFormat == "json" {
		return slog.NewJSONHandler(w, options)
	}
	return slog.NewTextHandler(w, options)
}

// warnAboutPasswords logs a warning for each password on the command line.
func warnAboutPasswords(ctx context.Context, log *slog.Logger, parsed *kong.Context) {
	for _, at := range parsed.Path {
		if at.Flag == nil || at.Resolved {
			continue
		}
		if value := fmt.Sprint(parsed.FlagValue(at.Flag)); secret.Hide(value) != value {
			log.WarnContext(ctx, "password on the command line is visible to all users of this machine; use the environment variable, or a password file named by PGPASSFILE",
				slog.String("flag", "--"+at.Flag.Name), slog.String("variable", strings.Join(at.Flag.Envs, " ")))
		}
	}
}

// logMemory logs how much memory this process may use, and where that limit comes from.
func logMemory(ctx context.Context, log *slog.Logger) {
	m := machine.FindMemory()
	if m.Err != nil {
		log.WarnContext(ctx, "cgroup memory limit is unknown; set GOMEMLIMIT to half of the limit", slog.Any("err", m.Err))
	}
	log.InfoContext(ctx, "memory found", slog.Uint64("bytes", m.Bytes), slog.String("from", m.From),
		slog.Int64("heap_limit_bytes", debug.SetMemoryLimit(-1)))
}

// startError wraps a startup error. If the node's own error does not say which flags to change,
// startError adds that advice.
func startError(err error) error {
	if errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = fmt.Errorf("%w: the address or directory is not available to this user on this machine; choose another with --listen, --http or --data", err)
	}
	return &cli.NodeError{Err: err}
}

// loopback reports whether addr is reachable only from this machine.
func loopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && machine.LocalHost(host)
}
