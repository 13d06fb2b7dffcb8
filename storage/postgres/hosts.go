package postgres

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quern-io/quern/internal/sys/wake"
)

// The driver tries the addresses of a URL in turn, so each address of a lost machine would cost every connection a
// whole timeout. A finder tries them side by side, and leaves the driver only the primary's. That takes a connection of
// its own, because the pool accepts none that it has not opened.

const (
	// headStart is how long an address that has not answered holds up the later ones.
	headStart = 100 * time.Millisecond
	// firstHeadStart replaces it until the store has seen a primary with which to compare a later host.
	firstHeadStart = time.Second
)

// A primary is an address that has passed Store.validate.
type primary struct {
	config   *pgconn.Config // pinned to the address
	timeline string
}

// A host has the driver's tries for one host of a URL, which differ in their use of TLS.
type host []*pgconn.FallbackConfig

func hostsOf(cfg *pgconn.Config) []host {
	hosts := []host{{{Host: cfg.Host, Port: cfg.Port, TLSConfig: cfg.TLSConfig}}}
	for _, try := range cfg.Fallbacks {
		last := len(hosts) - 1
		if of := hosts[last][0]; of.Host == try.Host && of.Port == try.Port {
			hosts[last] = append(hosts[last], try)
		} else {
			hosts = append(hosts, host{try})
		}
	}
	return hosts
}

// pin limits a configuration to one address of the host. The host keeps its name, which its certificate must have.
// The host must come from the same configuration, because the driver finds a client certificate by the pointer to the
// TLS settings.
func (h host) pin(cfg *pgconn.Config, ip string) {
	cfg.Host, cfg.Port = h[0].Host, h[0].Port
	cfg.TLSConfig, cfg.Fallbacks = h[0].TLSConfig, h[1:]
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{ip}, nil }
}

// A finder chooses the address for each new connection of a store.
type finder struct {
	lookup   pgconn.LookupFunc
	searches atomic.Uint64 // the number that have ended

	searching turnstile // guards the fields below
	last      *primary  // the latest that a search has found, or nil
	err       error     // of the latest search
}

func newFinder(lookup pgconn.LookupFunc) *finder {
	return &finder{lookup: lookup, searching: make(turnstile, 1)}
}

// direct limits the configuration of a new connection to the primary's address. Concurrent calls share one search.
func (f *finder) direct(ctx context.Context, cfg *pgconn.Config) error {
	hosts := hostsOf(cfg)
	if len(hosts) == 1 {
		ips, err := f.resolve(ctx, cfg, hosts[0])
		if err != nil {
			return err
		}
		if len(ips) == 1 {
			hosts[0].pin(cfg, ips[0])
			return nil
		}
	}
	before := f.searches.Load()
	if err := f.searching.enter(ctx); err != nil {
		return err
	}
	defer f.searching.leave()
	if f.searches.Load() == before {
		found, err := f.race(ctx, len(hosts), func(ctx context.Context, i int) (*primary, error) { return f.tryHost(ctx, cfg, i) })
		if err == nil {
			f.last = found
		} else if ctx.Err() != nil {
			return err // the other callers may have more time
		}
		f.err = err
		f.searches.Add(1)
	}
	if f.err == nil {
		*cfg = *f.last.config.Copy()
	}
	return f.err
}

func (f *finder) resolve(ctx context.Context, cfg *pgconn.Config, h host) ([]string, error) {
	if network, path := pgconn.NetworkAddress(h[0].Host, h[0].Port); network == "unix" {
		return []string{path}, nil
	}
	// A resolver needs 5 s to turn to its second server.
	ctx, cancel := context.WithTimeout(ctx, max(cfg.ConnectTimeout, defaultTimeout))
	defer cancel()
	return f.lookup(ctx, h[0].Host)
}

// tryHost looks for the primary among the addresses of the configuration's nth host.
func (f *finder) tryHost(ctx context.Context, cfg *pgconn.Config, nth int) (*primary, error) {
	ips, err := f.resolve(ctx, cfg, hostsOf(cfg)[nth])
	if err != nil {
		return nil, err
	}
	return f.race(ctx, len(ips), func(ctx context.Context, i int) (*primary, error) {
		one := cfg.Copy()
		hostsOf(one)[nth].pin(one, ips[i])
		conn, err := pgconn.ConnectConfig(ctx, one)
		if err != nil {
			return nil, condense(err)
		}
		timeline, _ := conn.CustomData()[timelineKey].(string)
		_ = conn.Close(ctx) // the connection is closed even on an error
		return &primary{one, timeline}, nil
	})
}

// patience returns how long a primary must wait for the earlier addresses of the URL.
func (f *finder) patience(p *primary) time.Duration {
	switch {
	case f.last == nil:
		return firstHeadStart
	case succession(f.last.timeline, p.timeline, true) != "":
		return math.MaxInt64 // a copy or a former primary must not replace a primary that is merely slow
	default:
		return headStart
	}
}

// race returns the first of n candidates that is a primary, or fails once all have failed. Until then, it repeats the
// failed tries, because a standby may be promoted while its lost primary keeps the race open.
func (f *finder) race(ctx context.Context, n int, try func(ctx context.Context, i int) (*primary, error)) (*primary, error) {
	type result struct {
		candidate int
		found     *primary
		err       error
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	run := func(i int) {
		for {
			found, err := try(ctx, i)
			select {
			case results <- result{i, found, err}:
			case <-ctx.Done():
				return
			}
			if err == nil || settled(err) || !wake.After(retryPauseMax, ctx.Done()) {
				return
			}
		}
	}
	found, errs := make([]*primary, n), make([]error, n)
	began, started := time.Now(), 0
	tick := time.NewTicker(headStart)
	defer tick.Stop()
	for {
		waited := time.Since(began)
		first := slices.Index(errs, nil) // of the candidates that have not failed
		if first < 0 {
			return nil, addressErrors(errs)
		}
		for i, p := range found {
			if p != nil && (i == first || waited >= f.patience(p)) {
				return p, nil
			}
		}
		for ; started < n && (started == first || waited >= headStart); started++ {
			i := started
			running.Go(func() { run(i) })
		}
		select {
		case r := <-results:
			found[r.candidate], errs[r.candidate] = r.found, r.err
		case <-tick.C:
		case <-ctx.Done():
			errs[first] = ctx.Err()
			return nil, addressErrors(slices.DeleteFunc(errs, func(err error) bool { return err == nil }))
		}
	}
}

// addressErrors is like the result of [errors.Join], but has one line.
type addressErrors []error

func (e addressErrors) Error() string {
	return strings.ReplaceAll(errors.Join(e...).Error(), "\n", "; ")
}

func (e addressErrors) Unwrap() []error { return e }
