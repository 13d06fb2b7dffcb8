package query

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// fewRows is the longest page that counts as small until one has proved large.
	fewRows = 32
	// largePageBytes is the size of the states from which a page is large.
	largePageBytes = 256 << 10
	// largeFor is how long a kind's pages count as large after one has been.
	largeFor = 10 * time.Second
)

// pageLimiter limits how many large pages of a kind are built at once, because a reply counts against the memory only
// once it is complete. The size of a page is unknown beforehand, so its number of rows and the kind's recent pages decide.
type pageLimiter struct {
	largeUntil atomic.Int64 // in Unix milliseconds, or 0
	noted      atomic.Bool  // the kind has had a page
	once       sync.Once
	places     chan struct{}
}

// enter waits for a place if the page needs one. The caller must pass the first result to leave.
func (l *pageLimiter) enter(ctx context.Context, rows int, isRemote bool) (hasPlace bool, _ error) {
	if until := l.largeUntil.Load(); rows <= fewRows && (until == 0 || until < time.Now().UnixMilli()) {
		return false, nil
	}
	l.once.Do(func() {
		width := 2 * runtime.GOMAXPROCS(0)
		if isRemote {
			width = max(width, remoteReaders)
		}
		l.places = make(chan struct{}, width)
	})
	select {
	case l.places <- struct{}{}:
		return true, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

func (l *pageLimiter) leave(hasPlace bool) {
	if hasPlace {
		<-l.places
	}
}

// note is called with the hits of each page.
func (l *pageLimiter) note(hits []*hit) {
	size := 0
	for _, h := range hits {
		size += len(h.state)
	}
	if size >= largePageBytes {
		l.largeUntil.Store(time.Now().Add(largeFor).UnixMilli())
	}
	if !l.noted.Load() { // all processors share it
		l.noted.Store(true)
	}
}
