package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/text/textfile"
)

const (
	// defaultTimeout bounds a call whose context has no deadline. Without this timeout, a Consul
	// agent would delay a request for up to 7 s while there is no leader.
	defaultTimeout = 5 * time.Second
	// idleConns is the number of connections to keep open: enough for two watches and a few
	// concurrent calls.
	idleConns = 8
)

// Config names the cluster and specifies how to reach Consul.
type Config struct {
	// Cluster is the cluster's name. The name becomes part of DNS names, so it must be 1 to 40
	// lower-case letters, digits and inner hyphens.
	Cluster string
	// Address is the address of a Consul agent, as HOST:PORT or a URL. If Address is empty, the
	// address comes from the API field or else from the environment, and the default is
	// localhost:8500. Use the agent on the local machine, because the member's health check is
	// registered at the agent and fails if the agent fails.
	Address string
	// API holds the remaining consul/api settings: token, TLS, namespace, partition and
	// datacenter. The library fills empty fields from the environment (CONSUL_HTTP_TOKEN,
	// CONSUL_CACERT, CONSUL_NAMESPACE and so on). If API is nil, all settings come from the
	// environment. API is not modified. Token and certificate files may be replaced at any time.
	API *api.Config
	// Logger receives messages about changed tokens and certificates. If Logger is nil, nothing is
	// logged.
	Logger *slog.Logger
	// CheckTTL is how long the member's health check keeps passing after KeepAlive. Zero means
	// cluster.DefaultCheckTTL.
	CheckTTL time.Duration
	// Timeout bounds calls whose context has no deadline. Timeout is also how long a watch may
	// take beyond its wait time. Zero means 5 s.
	Timeout time.Duration
}

var validName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?$`)

// ValidCluster reports whether name is a valid cluster name.
func ValidCluster(name string) bool { return validName.MatchString(name) }

func (c Config) validate() error {
	switch {
	case !ValidCluster(c.Cluster):
		return fmt.Errorf("cluster/consul: invalid cluster name %q: must be 1 to 40 lower-case letters, digits and inner hyphens", c.Cluster)
	case c.CheckTTL < 0 || c.Timeout < 0:
		return errors.New("cluster/consul: CheckTTL and Timeout must not be negative")
	default:
		return nil
	}
}

// Authority implements cluster.Authority with Consul. It is safe for concurrent use.
type Authority struct {
	api   *api.Client
	token *tokens // nil unless the token comes from a file
	idle  func()  // closes idle connections
	log   *slog.Logger
	// certificates is nil if the certificate files are not reloaded.
	certificates *certs.Source
	cluster      string
	keys         keys
	scope        scope
	checkTTL     time.Duration
	timeout      time.Duration

	registering sync.Mutex // serializes registrations of the member

	mu      sync.Mutex
	id      string          // ID of the service instance and its check; empty before Join
	self    cluster.Member  // the member as it was last registered
	as      string          // the token used for that registration, if it came from a file
	session cluster.Session // the session that was last renewed
	renewed time.Time
	// ttl is the TTL of the member's check, or 0 if it is unknown. A long TTL stays until slowUntil; see ttl.go.
	ttl          time.Duration
	slowUntil    time.Time
	joinedSlowly bool // the last attempt to join took slowWrite or longer
}

// scope is the namespace and partition of the keys, in the Consul editions that support them.
// Every operation in a transaction must specify the namespace and the partition.
type scope struct{ namespace, partition string }

var _ cluster.Authority = (*Authority)(nil)

// New returns an authority. It sends no requests to Consul, but it reads the token and certificate
// files that the configuration names.
func New(cfg Config) (*Authority, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	conf := api.DefaultConfig()
	pooled := conf.Transport
	if cfg.API != nil {
		// The library fills a caller's configuration from the environment, except for HTTP basic
		// authentication, which the library sets only in its own default configuration.
		auth := conf.HttpAuth
		given := *cfg.API
		conf = &given
		if conf.HttpAuth == nil {
			conf.HttpAuth = auth
		}
	}
	if conf.Transport == nil {
		conf.Transport = pooled
	}
	if conf.Transport == pooled {
		pooled.MaxIdleConnsPerHost = idleConns
		pooled.ForceAttemptHTTP2 = false // HTTP/2 would send all requests over one connection, even if that connection were dead
	}
	conf.Address = cmp.Or(cfg.Address, conf.Address)
	takeUser(conf)
	made := conf.HttpClient == nil
	if !made {
		given := *conf.HttpClient
		conf.HttpClient = &given
	}
	client, err := newClient(conf)
	if err != nil {
		return nil, fmt.Errorf("cluster/consul: %w", err)
	}
	idle := func() {} // if the caller supplied the HTTP client, the caller owns the connections
	if made {
		idle = conf.HttpClient.CloseIdleConnections
	}
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	var certificates *certs.Source
	if made && conf.Transport == pooled && conf.Scheme == "https" {
		if certificates, err = secure(pooled, conf.TLSConfig); err != nil {
			return nil, fmt.Errorf("cluster/consul: %w", err)
		}
	}
	token := newTokens(conf, log)
	if token != nil {
		conf.HttpClient.Transport = token
	}
	return &Authority{
		api: client, token: token, certificates: certificates, log: log, idle: idle, cluster: cfg.Cluster, keys: keys("quern/" + cfg.Cluster + "/"),
		scope:    scope{conf.Namespace, conf.Partition},
		checkTTL: cmp.Or(cfg.CheckTTL, cluster.DefaultCheckTTL),
		timeout:  cmp.Or(cfg.Timeout, defaultTimeout),
	}, nil
}

// newClient wraps api.NewClient, which fills in conf. The library reads files of any size, so
// newClient checks their sizes first.
func newClient(conf *api.Config) (*api.Client, error) {
	for _, path := range []string{conf.TokenFile, conf.TLSConfig.CAFile, conf.TLSConfig.CertFile, conf.TLSConfig.KeyFile} {
		if err := textfile.CheckSize(path); err != nil {
			return nil, err
		}
	}
	return api.NewClient(conf)
}

// Secured reports whether the agent at the given address is on this machine or is reached over
// TLS. If the argument is empty, Secured uses the address from the environment.
func Secured(address string) bool {
	conf := api.DefaultConfig()
	conf.Address = cmp.Or(address, conf.Address)
	if _, err := newClient(conf); err != nil {
		return false
	}
	host, _, err := net.SplitHostPort(conf.Address)
	return conf.Scheme == "https" || strings.HasPrefix(conf.Address, "/") || (err == nil && machine.LocalHost(host))
}

// takeUser moves the user name and password from the address to conf.HttpAuth, because error
// messages include the address and must not reveal the password.
func takeUser(conf *api.Config) {
	u, err := url.Parse(conf.Address)
	if err != nil || u.Host == "" || u.User == nil {
		return
	}
	password, _ := u.User.Password()
	conf.HttpAuth = &api.HttpBasicAuth{Username: u.User.Username(), Password: password}
	u.User = nil
	conf.Address = u.String()
}

// Close closes idle connections. It does not affect calls in progress.
func (a *Authority) Close() { a.idle() }

// bounded adds the authority's timeout to ctx if ctx has no deadline.
func (a *Authority) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ends := ctx.Deadline(); ends {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, a.timeout)
}

// watch runs a blocking query as specified by w, with a timeout in case Consul never responds. It
// returns the index of the response, and whether that index is lower than w.Index.
//
// The query uses consistent mode, so that a newly elected leader responds only after it has caught
// up. In the default mode, the new leader's response could be stale or even empty.
//
// When Consul's state is replaced, Consul wakes all blocked queries but answers them from the old
// state. Another query with the same index would block and miss the replacement. So if a response
// arrives early and contains nothing new, watch repeats the query without an index. The query is
// also repeated in this way if the response did not come from the leader, because agents always
// forward a query without an index to the servers.
func (a *Authority) watch(ctx context.Context, w cluster.Watch, read func(*api.QueryOptions) (*api.QueryMeta, error)) (index uint64, fell bool, err error) {
	q := &api.QueryOptions{RequireConsistent: true}
	if w.Index > 0 && w.Wait > 0 {
		q.WaitIndex, q.WaitTime = w.Index, min(w.Wait, cluster.MaxWait)
	}
	// Consul adds up to a sixteenth of the wait time as jitter.
	ctx, cancel := context.WithTimeout(ctx, q.WaitTime+q.WaitTime/16+a.timeout)
	defer cancel()
	began := time.Now()
	meta, err := read(q.WithContext(ctx))
	if err == nil && q.WaitIndex > 0 && (!meta.KnownLeader || (meta.LastIndex <= q.WaitIndex && time.Since(began) < q.WaitTime)) {
		meta, err = read(query(ctx))
	}
	if err := checkRead(meta, err); err != nil {
		return 0, false, err
	}
	index = max(meta.LastIndex, 1) // an index of zero would turn the next watch into a busy loop
	return index, index < w.Index, nil
}

func query(ctx context.Context) *api.QueryOptions {
	return (&api.QueryOptions{RequireConsistent: true}).WithContext(ctx)
}

func write(ctx context.Context) *api.WriteOptions { return (&api.WriteOptions{}).WithContext(ctx) }
