package postgres

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern/internal/sys/clock"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/text/secret"
	"github.com/quern-io/quern/keyspace"
)

// Defaults and fixed limits.
const (
	defaultSchema      = "quern"
	defaultMaxValue    = 16 << 20
	defaultConns       = 16
	defaultPatience    = 5 * time.Second
	defaultTimeout     = 10 * time.Second
	defaultLockTimeout = 2 * time.Second
	defaultLockWait    = 5 * time.Second
	// maxKey is below the size limit of an index entry, which is a third of a page.
	maxKey = 2600
	// idleInTransaction is how long the server waits for the next statement of a transaction
	// before it aborts the transaction of a client that has disappeared.
	idleInTransaction = 3 * time.Second
	connectTimeout    = 5 * time.Second
	// The delay between tries starts at retryPause and doubles up to retryPauseMax.
	retryPause    = 5 * time.Millisecond
	retryPauseMax = 250 * time.Millisecond
)

// Options configure Open. Every field except URL may be left zero to get its default.
type Options struct {
	// URL names the server, database and role, in the form postgres://user@host/database. The URL
	// may have the parameters of libpq and pgxpool, and schema=NAME for the schema of Quern's
	// tables ("quern" by default). If the URL lists several hosts, separated by commas, the store
	// finds the primary among them. A pooler between the node and the server must use
	// session pooling. The parameter check_fsync=off allows a server that is durable without fsync.
	// With hot_table=off, this process puts no records in the table hot of any server.
	// With build_index=off, it does not add the index by key to a schema that lacks it.
	// OpenSpread also accepts several URLs, separated by spaces.
	URL string
	// Shards is the number of shards, a power of two. Zero means the number recorded in the
	// schema, or 64 for a new schema. Open returns ErrShards if the schema has a different
	// number.
	Shards uint32
	// Lone reserves the store for this process as a single node, that is, a node without a
	// cluster. The reservation is an advisory lock that lasts as long as its connection. Any other
	// process that sets Lone is rejected with ErrTaken.
	Lone bool
	// AcceptLoss makes Open continue with a server that may have lost commits, as [Store.Accept] does. OpenSpread
	// ignores it.
	AcceptLoss bool
	// Cluster is the name of the cluster whose members share the store. The name is recorded in a
	// new schema; Open returns ErrCluster if the schema has a different name. Cluster members and
	// a single node cannot use the store at the same time; whichever comes second gets ErrTaken.
	Cluster string
	// BeforeCreate, if set, is called before the tables are created. If BeforeCreate returns an
	// error, Open returns that error.
	BeforeCreate func() error
	// OnLost is called when a single node has lost its lock, before the node tries to reacquire
	// the lock. Anything read earlier may be stale from then on. OnLost must not block. Raise
	// waits until the lock is held again.
	OnLost func(err error)
	// OnProof is called each time a single node has proved that it holds its lock. The argument is
	// the time, as measured by Clock, before which no other node can serve. OnProof must not
	// block.
	OnProof func(until time.Duration)
	// Clock must keep running while the process is suspended. Nil means CLOCK_BOOTTIME.
	Clock func() time.Duration
	// Logger receives state changes. Nil disables logging.
	Logger *slog.Logger
	// Metrics receives the store's metrics. If this field is nil, the metrics are not exported.
	Metrics *metrics.Set

	// Patience is how long a call keeps retrying while the server is unavailable. The default is 5
	// s.
	Patience time.Duration
	// Timeout limits each try. A commit that was sent but not confirmed within this time is
	// Unclear. The default is 10 s.
	Timeout time.Duration
	// LockTimeout is how long a commit waits for the rows of its shards before skipping the shards
	// whose rows other transactions have locked. The default is 2 s.
	LockTimeout time.Duration
	// LockWait is how long Open waits for the single-node lock. The default is 5 s.
	LockWait time.Duration
	// MaxValueBytes limits the size of a value. The default is 16 MiB.
	MaxValueBytes int

	// Grown, if set, reports whether another process may have added a server to a [Spread] of one
	// server. Until then, the Spread does not look for other servers. Grown must not block.
	Grown func() bool
	// Owns, if set, reports whether this process still has the lease under which it last raised a shard's
	// epoch. With it, a Spread can prove that a promoted asynchronous standby has all commits. Owns must not block.
	Owns func(shard uint32) bool
	// Nodes, if set, returns the number of nodes that share the server's connections. Nodes must not block.
	Nodes func() int
	// Secure makes a Spread reject servers whose URLs do not pass [Options.Secured].
	Secure bool

	spread     bool // the store is opened by OpenSpread
	cold       bool // one of the URLs has hot_table=off
	noBuild    bool // one of the URLs has build_index=off
	unfinished bool // the store is opened by Restorer.Finish
	hooks      hooks
}

// hooks inject bugs into the store and observe the store. Tests set the hooks to prove that the
// tests would catch such bugs.
type hooks struct {
	// rowLock replaces the lock that a commit takes on its shards' rows.
	rowLock string
	// locked, if not nil, is called when a commit has locked its rows.
	locked func()
	// sent, if not nil, is called before a commit reads the server's replies.
	sent func()
	// reading, if not nil, is called before each read round trip, with the number of callers that
	// share the round trip.
	reading func(callers int)
	// stage, if not nil, is called between the stages of a move and of adding a server. An error ends
	// the work as a crash would.
	stage func(name string) error
	// cutLag, if not nil, is called before each round trip of a cut, with the name of the server.
	cutLag func(server string)
	// still keeps a Spread from moving shards and from watching its only server by itself.
	still bool
	// probeTimeout, confirmTimeout and endTimeout replace the constants of those names.
	probeTimeout, confirmTimeout, endTimeout time.Duration
	// reviewEvery replaces probeEvery for a store's only server.
	reviewEvery time.Duration
}

func (o Options) withDefaults() Options {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Metrics = cmp.Or(o.Metrics, metrics.NewSet())
	if o.OnLost == nil {
		o.OnLost = func(error) {}
	}
	if o.OnProof == nil {
		o.OnProof = func(time.Duration) {}
	}
	if o.Clock == nil {
		o.Clock = clock.SinceBoot
	}
	o.hooks.rowLock = cmp.Or(o.hooks.rowLock, rowLock)
	o.cold = o.cold || turnsOff(o.URL, hotParameter)
	o.noBuild = o.noBuild || turnsOff(o.URL, buildParameter)
	o.hooks.probeTimeout = cmp.Or(o.hooks.probeTimeout, probeTimeout)
	o.hooks.confirmTimeout = cmp.Or(o.hooks.confirmTimeout, confirmTimeout)
	o.hooks.endTimeout = cmp.Or(o.hooks.endTimeout, endTimeout)
	o.hooks.reviewEvery = cmp.Or(o.hooks.reviewEvery, probeEvery)
	o.Patience = cmp.Or(o.Patience, defaultPatience)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	o.LockTimeout = cmp.Or(o.LockTimeout, defaultLockTimeout)
	o.LockWait = cmp.Or(o.LockWait, defaultLockWait)
	o.MaxValueBytes = cmp.Or(o.MaxValueBytes, defaultMaxValue)
	return o
}

// Check validates the options without connecting. Like Open, it returns ErrURL or ErrShards.
func (o Options) Check() error {
	urls := splitURLs(o.URL)
	if len(urls) > 1 && o.Cluster == "" {
		return fmt.Errorf("%w: only the nodes of a cluster accept several URLs", ErrURL)
	}
	for _, o.URL = range urls {
		if _, _, err := o.parse(); err != nil {
			return err
		}
	}
	return nil
}

// nextURL matches the white space between two URLs, and the start of the second one.
var nextURL = regexp.MustCompile(`\s+(postgres(?:ql)?://)`)

// splitURLs splits a list of URLs that are separated by white space.
func splitURLs(text string) []string {
	return strings.Split(nextURL.ReplaceAllString(text, "\x00$1"), "\x00")
}

// decodeQuery returns the parameters of a URL for encodeQuery. Package url would turn %20 into +, which is
// not a space to PostgreSQL, so U+0000 stands in for it.
func decodeQuery(u *url.URL) url.Values {
	query, _ := url.ParseQuery(strings.ReplaceAll(u.RawQuery, "%20", "%00")) // see Store.logIgnored
	return query
}

func encodeQuery(query url.Values) string { return strings.ReplaceAll(query.Encode(), "%00", "%20") }

// These parameters are settings of the process, not of one server, so the list of servers never has them.
const hotParameter, buildParameter = "hot_table", "build_index"

// turnsOff reports whether a parameter is off in any URL of a list.
func turnsOff(urls, parameter string) bool {
	return slices.ContainsFunc(splitURLs(urls), func(text string) bool {
		u, err := url.Parse(text)
		return err == nil && decodeQuery(u).Get(parameter) == "off"
	})
}

// sameURL reports whether a URL without a password is the one in the list of servers, where release 0.3.0
// wrote a space as +.
func sameURL(public, listed string) bool {
	return strings.ReplaceAll(public, "%20", "+") == strings.ReplaceAll(listed, "%20", "+")
}

// withoutPassword removes the passwords and the settings of the process from a valid URL, and reports whether it had a password.
func withoutPassword(text string) (public string, had bool) {
	u, err := url.Parse(text)
	if err != nil {
		return "", false
	}
	if _, had = u.User.Password(); had {
		u.User = url.User(u.User.Username())
	}
	query := decodeQuery(u)
	query.Del(hotParameter)
	query.Del(buildParameter)
	for key := range query {
		if strings.Contains(strings.ToLower(key), "password") {
			query.Del(key)
			had = true
		}
	}
	u.RawQuery, u.Fragment = encodeQuery(query), ""
	return u.String(), had
}

// Secured reports whether all connections to other machines use TLS and verify the server's
// certificate.
func (o Options) Secured() bool {
	for _, o.URL = range splitURLs(o.URL) {
		if !o.secured() {
			return false
		}
	}
	return true
}

func (o Options) secured() bool {
	pool, _, err := o.parse()
	if err != nil {
		return false
	}
	secured := func(host string, with *tls.Config) bool {
		return strings.HasPrefix(host, "/") || machine.LocalHost(host) || (with != nil && !with.InsecureSkipVerify)
	}
	for _, f := range pool.ConnConfig.Fallbacks {
		if !secured(f.Host, f.TLSConfig) {
			return false
		}
	}
	return secured(pool.ConnConfig.Host, pool.ConnConfig.TLSConfig)
}

// schemaName matches the valid schema names, which contain no special characters.
var schemaName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// parameters are the parameters of a URL that are meant for Quern.
type parameters struct {
	schema     string
	checkFsync bool
}

// parse splits the URL into the pool's configuration and Quern's own parameters.
func (o Options) parse() (*pgxpool.Config, *parameters, error) {
	if o.Shards != 0 && !keyspace.ValidShards(o.Shards) {
		return nil, nil, fmt.Errorf("%w: got %d, must be a power of two no larger than %d", ErrShards, o.Shards, keyspace.MaxShards)
	}
	u, err := url.Parse(o.URL)
	if err != nil || (u.Scheme != "postgres" && u.Scheme != "postgresql") {
		return nil, nil, fmt.Errorf("%w: it must have the form postgres://user@host/database", ErrURL) // omit the URL, which may contain a password
	}
	if u.User == nil && strings.Contains(u.EscapedPath()+u.EscapedFragment(), "@") { // errors would show a part of the password as the database
		return nil, nil, fmt.Errorf("%w: it has an @ after the host; in a password or a name, write %%2F for /, %%23 for # and %%40 for @", ErrURL)
	}
	query := decodeQuery(u)
	schema := defaultSchema
	if query.Has("schema") {
		schema = query.Get("schema")
		query.Del("schema")
	}
	if !schemaName.MatchString(schema) || strings.HasPrefix(schema, "pg_") {
		return nil, nil, fmt.Errorf("%w: schema=%s: a schema name must have 1 to 63 lower-case letters, digits or underscores, and must not start with a digit or pg_", ErrURL, schema)
	}
	if attrs := query.Get("target_session_attrs"); !slices.Contains([]string{"", "any", "primary", "read-write"}, attrs) {
		return nil, nil, fmt.Errorf("%w: target_session_attrs=%s: Quern works only on the primary; remove this parameter", ErrURL, attrs)
	}
	query.Del("target_session_attrs") // Store.validate checks every connection instead
	fsync := query.Get("check_fsync")
	for _, name := range []string{"check_fsync", hotParameter, buildParameter} {
		if value := query.Get(name); value != "" && value != "on" && value != "off" {
			return nil, nil, fmt.Errorf("%w: %s=%s: must be on or off", ErrURL, name, value)
		}
		query.Del(name)
	}
	conns := query.Has("pool_max_conns")
	u.RawQuery = encodeQuery(query)
	cfg, err := pgxpool.ParseConfig(u.String())
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrURL, secret.Error(err))
	}
	if !conns {
		cfg.MaxConns = defaultConns
	}
	cfg.ConnConfig.ConnectTimeout = cmp.Or(cfg.ConnConfig.ConnectTimeout, connectTimeout)
	cfg.PingTimeout = connectTimeout
	if cfg.ConnConfig.RuntimeParams["application_name"] == "" {
		cfg.ConnConfig.RuntimeParams["application_name"] = "quern"
	}
	return cfg, &parameters{schema: schema, checkFsync: fsync != "off"}, nil
}
