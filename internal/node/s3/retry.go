package s3

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// The client library repeats a request that fails, for about two seconds. This file covers a request that gets
// no response, a response that breaks off, and a longer outage. Each request of this package may be sent twice.

const (
	// hedgeAfter is the least time after which a request without a response is also sent on a new connection.
	// A slow server and a large body add to it. The first request goes on, because it may merely be slow.
	hedgeAfter = time.Second
	// hedges is the most copies of a request that are sent in addition.
	hedges = 2
	// hedgedBytes is the size of the largest body that is kept in memory for that purpose.
	hedgedBytes = 10 << 20
	// documentBytes limits a response that is not an object. It is far larger than a page of a listing.
	documentBytes = 64 << 20
	// outage is how long a patient bucket repeats a request.
	outage = time.Minute
)

// link is the transport of a bucket's client.
type link struct {
	next pathTransport

	// patient is set by Bucket.BePatient, and worked by the first successful request.
	patient, worked atomic.Bool
	// latency is the time.Duration that the last response has taken.
	latency atomic.Int64
}

// BePatient makes requests outlast an outage of a minute. A server that has never worked still fails promptly.
func (b *Bucket) BePatient() { b.link.patient.Store(true) }

func (l *link) RoundTrip(r *http.Request) (*http.Response, error) {
	if !isSigned(r) || r.ContentLength > hedgedBytes {
		return l.next.RoundTrip(r)
	}
	var body []byte
	if r.Body != nil {
		defer r.Body.Close()
		body = make([]byte, max(r.ContentLength, 0))
		if _, err := io.ReadFull(r.Body, body); err != nil {
			return nil, err
		}
	}
	began := time.Now()
	for failures := 0; ; failures++ {
		response, err := l.hedge(r, body)
		if err == nil && response.StatusCode < http.StatusMultipleChoices {
			l.worked.Store(true)
		}
		failed := err != nil || isTemporary(response.StatusCode)
		if !failed || !l.patient.Load() || !l.worked.Load() || time.Since(began) > outage/tries {
			return response, err
		}
		if err == nil {
			_ = response.Body.Close() // nothing was written
		}
		if err := backOff(r.Context(), failures); err != nil {
			return nil, err
		}
	}
}

func isTemporary(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusRequestTimeout ||
		(status >= http.StatusInternalServerError && status != http.StatusNotImplemented)
}

// backOff waits for a random time that grows with the number of failures, up to 3.2 s.
func backOff(ctx context.Context, failures int) error {
	limit := backoff.Delay(failures, 100*time.Millisecond, 3200*time.Millisecond)
	if !wake.After(rand.N(limit), ctx.Done()) {
		return ctx.Err()
	}
	return nil
}

// hedge returns the first result of any copy of a request, and cancels the other copies.
func (l *link) hedge(r *http.Request, body []byte) (*http.Response, error) {
	type result struct {
		index    int
		response *http.Response
		err      error
	}
	results := make(chan result, 1+hedges)
	var cancels []context.CancelFunc
	start := func() {
		ctx, cancel := context.WithCancel(r.Context())
		index := len(cancels)
		cancels = append(cancels, cancel)
		go func() {
			response, err := l.send(r.Clone(ctx), body) //nolint:bodyclose // the caller closes the first, and the others are canceled
			results <- result{index, response, err}
		}()
	}
	start()
	delay := hedgeAfter + 2*time.Duration(l.latency.Load()) + time.Duration(len(body))*time.Microsecond
	overdue := time.NewTimer(delay)
	defer overdue.Stop()
	for {
		select {
		case <-overdue.C:
			l.next.bucket.transport.CloseIdleConnections() // whatever has dropped one connection may have dropped all
			start()
			if len(cancels) <= hedges {
				overdue.Reset(2 * delay)
			}
		case first := <-results:
			for i, cancel := range cancels {
				if i == first.index && first.err == nil {
					first.response.Body = cancelingBody{first.response.Body, cancel}
				} else {
					cancel()
				}
			}
			return first.response, first.err
		}
	}
}

// send sends one copy of a request. A response counts only once it is whole, unless it is an object, whose
// download can be resumed.
func (l *link) send(r *http.Request, body []byte) (*http.Response, error) {
	r.Body = nil
	if len(body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	began := time.Now()
	response, err := l.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if r.Method != http.MethodGet || response.StatusCode >= http.StatusMultipleChoices || r.URL.Query().Has("list-type") {
		defer response.Body.Close()
		page, err := io.ReadAll(io.LimitReader(response.Body, documentBytes))
		if err != nil {
			return nil, err
		}
		response.Body = io.NopCloser(bytes.NewReader(page))
	}
	l.latency.Store(int64(time.Since(began)))
	return response, nil
}

// cancelingBody releases the context of its request when it is closed.
type cancelingBody struct {
	io.ReadCloser

	cancel context.CancelFunc
}

func (b cancelingBody) Close() error {
	defer b.cancel()
	return b.ReadCloser.Close()
}
