package certs

import (
	"context"
	"crypto/x509"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/observe/problem"
)

const (
	// warnBefore is the longest time before a certificate's expiry at which the first warning is
	// logged. warnEvery is the interval at which the warning is repeated.
	warnBefore = 30 * 24 * time.Hour
	warnEvery  = 24 * time.Hour
	// longestHandshake exceeds the timeouts of all handshakes.
	longestHandshake = time.Minute
)

// An Expiry describes when a certificate expires.
type Expiry struct {
	File      string // "certificate" or "authority"
	Remaining time.Duration
	Lifetime  time.Duration
}

func expiryAt(c *x509.Certificate, now time.Time) Expiry {
	return Expiry{Remaining: c.NotAfter.Sub(now), Lifetime: c.NotAfter.Sub(c.NotBefore)}
}

// EndsWithin reports whether the remaining time is less than both d and a quarter of the lifetime.
// Automatic renewal usually happens when a third of the lifetime remains, so short-lived certificates
// cause no warning as long as renewal works.
func (e Expiry) EndsWithin(d time.Duration) bool {
	return e.Remaining < min(d, time.Duration(problem.CertificateEnds.Share*float64(e.Lifetime)))
}

// Expiries describes the certificate authority that expires first, if there is one, and then the
// certificate. The Source must come from Open, or be nil.
func (s *Source) Expiries() (all []Expiry) {
	if s == nil {
		return nil
	}
	add := func(file string, c *x509.Certificate) {
		e := expiryAt(c, time.Now())
		e.File = file
		all = append(all, e)
	}
	m := s.current()
	if len(s.ca.paths) > 0 {
		add("authority", slices.MinFunc(m.authorities, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }))
	}
	add("certificate", m.cert.Leaf)
	return all
}

// Watch polls the files until ctx is done. Watch logs when the files change, when they cannot be
// used, and when a certificate or a certificate authority is about to expire. It also closes
// connections; see [Source.Track].
func (s *Source) Watch(ctx context.Context, log *slog.Logger) {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	seen, warned := s.current(), time.Now()
	seen.warn(ctx, log, warned)
	before, said := "", ""
	var changed time.Time
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		wrong := ""
		if err := s.poll(); err != nil {
			wrong = err.Error()
		}
		// Files that are replaced one after the other are briefly inconsistent, so log an error
		// only if two polls in a row see the same error.
		if wrong != said && wrong == before {
			said = wrong
			s.report(ctx, log, wrong)
		}
		before = wrong
		now, at := s.current(), time.Now()
		if now != seen {
			first := append(now.leaf(), now.authorities...)[0]
			log.InfoContext(ctx, "certificates reloaded", slog.String("names", nameList(first)), slog.Time("until", first.NotAfter))
		}
		// A handshake that began before a change can end after it, so the checks go on for a while.
		if now != seen {
			changed = at
		}
		if at.Sub(changed) < longestHandshake {
			if closed := s.closeUntrusted(now); closed > 0 {
				log.WarnContext(ctx, "closed connections whose certificate authority is no longer trusted", slog.Int("connections", closed))
			}
		}
		if now != seen || at.Sub(warned) >= warnEvery || now.changedValidity(warned, at) {
			seen, warned = now, at
			now.warn(ctx, log, at)
		}
	}
}

// report logs why the files cannot be used, or that they can be used again if the reason is empty.
func (s *Source) report(ctx context.Context, log *slog.Logger, wrong string) {
	name := strings.Join(slices.Concat(s.pair.paths, s.ca.paths), " ")
	if wrong == "" {
		log.InfoContext(ctx, "the certificate files are usable again", problem.Solved(name))
		return
	}
	log.WarnContext(ctx, "cannot use the certificate files; keeping the previous certificates", slog.String("err", wrong),
		problem.CertificateFilesInvalid.Until(name))
}

// leaf returns a slice with the leaf certificate, or nil if there is none.
func (m *material) leaf() []*x509.Certificate {
	if m.cert == nil {
		return nil
	}
	return []*x509.Certificate{m.cert.Leaf}
}

// validity is the stage of a certificate's lifetime.
type validity uint8

const (
	notYetValid validity = iota
	valid
	expiringSoon
	expired
)

func validityAt(c *x509.Certificate, now time.Time) validity {
	switch {
	case now.Before(c.NotBefore):
		return notYetValid
	case now.After(c.NotAfter):
		return expired
	case expiryAt(c, now).EndsWithin(warnBefore):
		return expiringSoon
	default:
		return valid
	}
}

// changedValidity reports whether any certificate entered another stage of its lifetime between
// the two times.
func (m *material) changedValidity(before, now time.Time) bool {
	return slices.ContainsFunc(append(m.leaf(), m.authorities...), func(c *x509.Certificate) bool {
		return validityAt(c, before) != validityAt(c, now)
	})
}

// warn logs the certificates that expire soon, have expired, or are not valid yet.
func (m *material) warn(ctx context.Context, log *slog.Logger, now time.Time) {
	for i, c := range append(m.leaf(), m.authorities...) {
		what := "certificate"
		if i >= len(m.leaf()) {
			what = "authority"
		}
		about := []any{slog.String("file", what), slog.String("names", nameList(c)), slog.Time("from", c.NotBefore), slog.Time("until", c.NotAfter)}
		switch validityAt(c, now) {
		case valid:
		case notYetValid:
			log.ErrorContext(ctx, "TLS certificate is not valid yet, so connections fail: check the clock", about...)
		case expired:
			log.ErrorContext(ctx, "TLS certificate has expired: replace its file", about...)
		case expiringSoon:
			log.WarnContext(ctx, "TLS certificate expires soon: replace its file", about...)
		}
	}
}

// register adds metrics for the lifetime and remaining time of the certificate, and of the
// certificate authority that expires first.
func (s *Source) register(set *metrics.Set) {
	gauge := func(name string, value func() time.Duration) {
		set.UnregisterMetric(name) // an earlier node that used this metrics set may have registered the same metric
		set.NewGauge(name, func() float64 { return value().Seconds() })
	}
	for i, e := range s.Expiries() {
		labels := `{file="` + e.File + `"}`
		gauge("quern_tls_remaining_seconds"+labels, func() time.Duration { return s.Expiries()[i].Remaining })
		gauge("quern_tls_lifetime_seconds"+labels, func() time.Duration { return s.Expiries()[i].Lifetime })
	}
}
