package segments

import (
	"bytes"
	"context"
	"io"
	"sync"
)

const (
	// readAhead is the number of segments that are requested at a time. A busy store has one for each second, so
	// the latency of a bucket would otherwise dominate.
	readAhead = 32
	// aheadBytes is how much of a segment is downloaded before its turn.
	aheadBytes = 256 << 10
)

// prefetcher is a place whose reader announces the segments that it is going to get, in order.
type prefetcher struct {
	Place

	// coming has the segments that have not been considered yet, of which wanted selects those to request.
	coming []Segment
	wanted func(Segment) bool
	// queue has at most readAhead requests, in the order of their keys.
	queue []*request
}

// request is a call of Place.Get in another goroutine, which owns the last three fields until it is done.
type request struct {
	key     string
	cancel  context.CancelFunc
	running sync.WaitGroup

	head bytes.Buffer
	rest io.ReadCloser
	err  error
}

// Get implements Place.
func (p *prefetcher) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	for len(p.queue) > 0 && p.queue[0].key < key {
		_ = p.pop().Close() // the reader has passed it over
	}
	for ; len(p.coming) > 0 && len(p.queue) < readAhead; p.coming = p.coming[1:] {
		if s := p.coming[0]; p.wanted(s) && s.key() >= key {
			p.start(ctx, s.key())
		}
	}
	if len(p.queue) == 0 || p.queue[0].key != key {
		return p.Place.Get(ctx, key)
	}
	r := p.pop()
	r.running.Wait()
	if r.err != nil {
		_ = r.Close() // it has already failed
		return nil, r.err
	}
	return r, nil
}

func (p *prefetcher) start(ctx context.Context, key string) {
	r := &request{key: key}
	ctx, r.cancel = context.WithCancel(ctx)
	r.running.Go(func() {
		in, err := p.Place.Get(ctx, key)
		if err == nil {
			r.rest = in
			_, err = r.head.ReadFrom(io.LimitReader(in, aheadBytes))
		}
		r.err = err
	})
	p.queue = append(p.queue, r)
}

func (p *prefetcher) pop() *request {
	r := p.queue[0]
	p.queue[0] = nil
	p.queue = p.queue[1:]
	return r
}

// close gives up the requests that nobody has got.
func (p *prefetcher) close() {
	for len(p.queue) > 0 {
		_ = p.pop().Close() // nobody needs it
	}
}

func (r *request) Read(p []byte) (int, error) {
	if r.head.Len() > 0 {
		return r.head.Read(p)
	}
	return r.rest.Read(p)
}

func (r *request) Close() error {
	r.cancel()
	r.running.Wait()
	if r.rest == nil {
		return nil
	}
	return r.rest.Close()
}
