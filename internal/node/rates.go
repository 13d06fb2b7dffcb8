package node

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"math"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/server"
)

const (
	// maxRateClients limits the clients that one limit remembers, which take about 2.5 MB.
	maxRateClients = 100_000
	// rateSample is the number of clients that a limit examines when it adds one.
	rateSample = 8

	shortestRatePeriod = time.Millisecond
	longestRatePeriod  = 24 * time.Hour
)

// A page starts all its watches again whenever it adds or removes one, and whenever the node ends a response. Those
// restarts do not count against a route's limits, unless they exceed these numbers in a minute.
const (
	restartsOfWatch  = 60
	restartsOfClient = 3000
	// restartWindow is the time for which the start of a watch is remembered. No response lasts half as long.
	restartWindow = 2 * time.Minute
)

// rateLimit is a token bucket for each client, in the form of the generic cell rate algorithm. Its times are
// relative to rateLimiter.origin.
type rateLimit struct {
	kind.Rate

	interval time.Duration // in which a client regains one call
	retain   time.Duration // for which a client who has regained all calls is remembered
	// fullAt has the time at which each client will have regained all calls, by the hash of the client.
	fullAt map[uint64]time.Duration
}

func checkRate(r kind.Rate) error {
	if r.Calls <= 0 || r.Per < shortestRatePeriod || r.Per > longestRatePeriod {
		return fmt.Errorf("the limit at %s is %d calls in %v, but needs at least one call, and a period from %v to %v",
			r.Site, r.Calls, r.Per, shortestRatePeriod, longestRatePeriod)
	}
	return nil
}

func newRateLimit(r kind.Rate) *rateLimit {
	return &rateLimit{Rate: r, interval: r.Per / time.Duration(r.Calls), fullAt: make(map[uint64]time.Duration)}
}

// wait returns the time until a client may make a call. It is not positive if the client may do so now.
func (l *rateLimit) wait(client uint64, now time.Duration) time.Duration {
	return l.fullAt[client] - now - time.Duration(l.Calls-1)*l.interval
}

func (l *rateLimit) count(client uint64, now time.Duration) {
	fullAt, known := l.fullAt[client]
	if !known {
		l.makeRoom(now)
	}
	l.fullAt[client] = max(fullAt, now) + l.interval
}

// makeRoom forgets those clients of a random sample who have regained all calls. If the table is still full, it forgets
// the one who lacks the fewest. So a crowd locks nobody out, and does not free the clients who call most.
func (l *rateLimit) makeRoom(now time.Duration) {
	var lightest uint64
	earliest, seen := time.Duration(math.MaxInt64), 0
	for client, fullAt := range l.fullAt {
		if fullAt+l.retain <= now {
			delete(l.fullAt, client)
		}
		if fullAt < earliest {
			lightest, earliest = client, fullAt
		}
		seen++
		if seen == rateSample {
			break
		}
	}
	if len(l.fullAt) >= maxRateClients {
		delete(l.fullAt, lightest)
	}
}

// rateLimiter applies the limits of one handler. Its methods may be called concurrently. Those that take limits may be
// called on nil if they get none.
type rateLimiter struct {
	now    func() time.Time
	origin time.Time
	seed   maphash.Seed
	log    *slog.Logger
	warned sync.Once // about a proxy

	byWatch, byClient *rateLimit // count the restarts of watches

	mu sync.Mutex // guards the field fullAt of all limits
}

// newRateLimiter takes the clock of a test world, or nil for the monotonic clock.
func newRateLimiter(now func() time.Time, log *slog.Logger) *rateLimiter {
	if now == nil {
		now = time.Now
	}
	r := &rateLimiter{
		now:      now,
		log:      log,
		origin:   now(),
		seed:     maphash.MakeSeed(),
		byWatch:  newRateLimit(kind.Rate{Calls: restartsOfWatch, Per: time.Minute}),
		byClient: newRateLimit(kind.Rate{Calls: restartsOfClient, Per: time.Minute}),
	}
	r.byWatch.retain = restartWindow
	return r
}

// take counts a call against all the limits, or against none if one refuses it.
func (r *rateLimiter) take(ctx context.Context, limits []*rateLimit, user string) *failure.Error {
	if len(limits) == 0 {
		return nil
	}
	reached, wait := r.tryCount(limits, r.clientOf(ctx, user))
	if reached == nil {
		return nil
	}
	if from := remoteOf(ctx); user == "" && from.isProxy() {
		r.warned.Do(func() {
			r.log.WarnContext(ctx, "all anonymous callers behind a proxy share one rate limit; if the proxy is yours, name it with quern.TrustProxies",
				slog.String("addr", from.addr))
		})
	}
	wait = (wait + time.Second - 1).Truncate(time.Second) // Retry-After has whole seconds
	return failure.New(failure.Overloaded, "too many calls: limit %d in %v; try again in %v", reached.Calls, reached.Per, wait).After(wait)
}

// tryCount counts a call, or returns the limit for which the client has to wait longest.
func (r *rateLimiter) tryCount(limits []*rateLimit, client uint64) (reached *rateLimit, longest time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now().Sub(r.origin)
	for _, l := range limits {
		if wait := l.wait(client, now); wait > longest {
			reached, longest = l, wait
		}
	}
	if reached != nil {
		return reached, longest
	}
	for _, l := range limits {
		l.count(client, now)
	}
	return nil, 0
}

// giveBack undoes a successful take.
func (r *rateLimiter) giveBack(ctx context.Context, limits []*rateLimit, user string) {
	if len(limits) == 0 {
		return
	}
	client := r.clientOf(ctx, user)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range limits {
		if fullAt, known := l.fullAt[client]; known {
			l.fullAt[client] = fullAt - l.interval
		}
	}
}

// isOutage reports whether a call has not run because its grain is unavailable. STOPPING does not show that, because it
// also ends calls that have waited.
func isOutage(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	return ok && e.Reason.HTTP() == http.StatusServiceUnavailable && e.Reason != failure.Stopping
}

// watchID identifies one client's watch of a method or a feed.
type watchID struct {
	client       uint64
	route        routeName
	key, request string
}

func (r *rateLimiter) watchOf(ctx context.Context, user string, to server.Target) watchID {
	return watchID{r.clientOf(ctx, user), routeName{to.Kind, to.Method, to.Feed}, to.Key, string(to.Request)}
}

// remember notes the start of a watch that has counted as a call.
func (r *rateLimiter) remember(id watchID) {
	watch := maphash.Comparable(r.seed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := r.now().Sub(r.origin); r.byWatch.wait(watch, now) <= 0 { // otherwise it has just been restarted
		r.byWatch.count(watch, now)
	}
}

// tryRestart counts the start of a watch as a restart. It returns false if the start must count as a call.
func (r *rateLimiter) tryRestart(id watchID) bool {
	watch := maphash.Comparable(r.seed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now().Sub(r.origin)
	if fullAt, known := r.byWatch.fullAt[watch]; !known || fullAt+restartWindow <= now {
		return false
	}
	if r.byWatch.wait(watch, now) > 0 || r.byClient.wait(id.client, now) > 0 {
		return false
	}
	r.byWatch.count(watch, now)
	r.byClient.count(id.client, now)
	return true
}

// clientOf identifies a user, or else the network of an anonymous caller. A hash has the same size for any name.
func (r *rateLimiter) clientOf(ctx context.Context, user string) uint64 {
	if user != "" {
		return maphash.String(r.seed, user)
	}
	return maphash.Comparable(r.seed, networkOf(remoteOf(ctx).addr))
}

// networkOf returns the addresses that count as one client. It returns the zero value if addr has no IP address.
func networkOf(addr string) netip.Prefix {
	ip := ipOf(addr)
	network, _ := ip.Prefix(min(ip.BitLen(), 64)) // a client has a whole IPv6 network
	return network
}

func ipOf(addr string) netip.Addr {
	ip, err := netip.ParseAddr(addr) // as a middleware sets it from the header of a proxy
	if err != nil {
		withPort, _ := netip.ParseAddrPort(addr)
		ip = withPort.Addr()
	}
	return ip.Unmap()
}

// remote is the remote address of a request, with its header X-Forwarded-For.
type remote struct{ addr, forwarded string }

// isProxy reports whether the address is not public, and forwards the request of another one.
func (r remote) isProxy() bool {
	ip := ipOf(r.addr)
	client, _, _ := strings.Cut(r.forwarded, ",")
	return client != "" && ipOf(client) != ip && (ip.IsPrivate() || !ip.IsGlobalUnicast())
}

type remoteKey struct{}

func remoteOf(ctx context.Context) remote {
	from, _ := ctx.Value(remoteKey{}).(remote)
	return from
}

// withRemote prepares requests for rateLimiter.clientOf.
func withRemote(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from := remote{r.RemoteAddr, r.Header.Get("X-Forwarded-For")}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), remoteKey{}, from)))
	})
}
