package postgres

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

// Beginning a snapshot costs the server more than a small page does, and so does each round trip. A brief snapshot
// (storage.Brief) therefore begins in the round trip of its first read, and ends after its callers have returned. Small
// callers that wait for a connection at the same time share one, and their reads share its round trips.
//
// A caller joins only before the first round trip, so the snapshot has every commit that preceded the call. Only the usual
// case is handled here. If a round trip fails, or a shard cannot be read, each caller repeats its reads in an ordinary
// snapshot of its own, and so gets only its own errors.

// maxSharers limits the callers of a brief snapshot, because each waits for the reads of the others.
const maxSharers = 32

var errMustRepeat = errors.New("the reads must be repeated")

// briefs has the brief snapshot that small callers can join.
type briefs struct {
	mu   sync.Mutex
	open *brief // may be nil
}

// brief is a brief snapshot. A goroutine owns its connection.
type brief struct {
	store *Store
	// life ends when the last caller has left, or when the store shuts down.
	life context.Context
	end  context.CancelFunc
	// callers is guarded by briefs.mu.
	callers int
	// requests is unbuffered. The goroutine answers each request that it receives.
	requests chan *briefRequest
	// timeline is set before the first answer.
	timeline string
	// gathers maps each key that a merge gathers to its *gathered.
	gathers sync.Map
	// ended is closed after err has been set, which is nil unless the server cannot be reached.
	ended chan struct{}
	err   error
}

// briefRequest is the part of one caller in a round trip.
type briefRequest struct {
	life  context.Context
	batch *pgx.Batch
	// succeeded has room for the answer.
	succeeded chan bool
}

// readBriefly calls read with a brief snapshot. It returns errMustRepeat if the result is void.
func (s *Store) readBriefly(ctx context.Context, small bool, read func(context.Context) error) error {
	b := s.joinBrief(small)
	defer b.leave()
	t := &readTransaction{store: s, brief: b}
	err := read(storage.WithSnapshot(ctx, t))
	switch {
	case t.void:
		select {
		case <-b.ended:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return cmp.Or(b.err, errMustRepeat)
	case t.begun && storage.WantsSettled(ctx):
		return cmp.Or(s.settle(ctx, b.timeline), err)
	}
	return err
}

// joinBrief returns a snapshot that has not begun. The caller must leave it.
func (s *Store) joinBrief(small bool) *brief {
	s.briefs.mu.Lock()
	defer s.briefs.mu.Unlock()
	if b := s.briefs.open; small && b != nil && b.callers < maxSharers {
		b.callers++
		return b
	}
	b := &brief{store: s, callers: 1, requests: make(chan *briefRequest), ended: make(chan struct{})}
	b.life, b.end = context.WithCancel(s.quit)
	if small {
		s.briefs.open = b
	}
	go b.run()
	return b
}

func (b *brief) leave() {
	all := &b.store.briefs
	all.mu.Lock()
	defer all.mu.Unlock()
	b.callers--
	if b.callers > 0 {
		return
	}
	b.end()
	if all.open == b {
		all.open = nil
	}
}

// seal lets no further caller join.
func (b *brief) seal() {
	all := &b.store.briefs
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == b {
		all.open = nil
	}
}

// send runs a batch in the next round trip, and does not use it afterwards. It returns errMustRepeat if the snapshot has failed,
// and the context's error if the batch has not been taken.
func (b *brief) send(ctx context.Context, batch *pgx.Batch) error {
	if ctx.Err() != nil { // the request would end the round trip of the others
		return context.Cause(ctx)
	}
	r := &briefRequest{life: ctx, batch: batch, succeeded: make(chan bool, 1)}
	select {
	case b.requests <- r:
		if <-r.succeeded {
			return nil
		}
	case <-b.ended:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return errMustRepeat
}

func (b *brief) run() {
	s := b.store
	defer close(b.ended)
	if s.isolating.enter(b.life) != nil {
		b.seal()
		return
	}
	defer s.isolating.leave()
	b.seal()
	ctx, abandon := context.WithCancel(b.life)
	defer abandon()
	tried := false
	b.err = s.do(ctx, func(_ context.Context, conn *pgx.Conn) error {
		if tried { // the server is back, so the callers can repeat their reads
			return nil
		}
		tried = true
		defer s.endTransaction(conn)
		switch err := b.serve(conn); {
		case errors.Is(err, context.Canceled):
			abandon() // a canceled read may close the connection, which must not count as a failure of the server
		case conn.IsClosed():
			return err
		}
		return nil
	})
}

// serve makes round trips until one fails, or until all callers have left.
func (b *brief) serve(conn *pgx.Conn) error {
	b.timeline = timelineOf(conn)
	for first := true; ; first = false {
		requests := b.take()
		if requests == nil {
			return nil
		}
		err := b.roundTrip(conn, requests, first)
		for _, r := range requests {
			r.succeeded <- err == nil
		}
		if err != nil {
			return err
		}
	}
}

// take waits for a request, and returns it with all others that are waiting. It returns nil once the snapshot's life has ended.
func (b *brief) take() (requests []*briefRequest) {
	select {
	case r := <-b.requests:
		requests = append(requests, r)
	case <-b.life.Done():
		return nil
	}
	for {
		select {
		case r := <-b.requests:
			requests = append(requests, r)
		default:
			return requests
		}
	}
}

// roundTrip sends the batches of some requests. A slow round trip ends with the first of their contexts, because that caller waits for it.
func (b *brief) roundTrip(conn *pgx.Conn, requests []*briefRequest, first bool) error {
	s := b.store
	ctx, cancel := context.WithTimeout(b.life, s.options.Timeout)
	defer cancel()
	var all pgx.Batch
	var epochs []byte
	if first {
		s.queueBegin(&all)
		all.Queue(genericPlans)
		s.queueEpochs(&all, &epochs)
	}
	for _, r := range requests {
		all.QueuedQueries = append(all.QueuedQueries, r.batch.QueuedQueries...)
		defer context.AfterFunc(r.life, cancel)()
	}
	if err := sendWithGrace(ctx, conn, &all); err != nil {
		return err
	}
	if first && s.judgeAll(epochs, b.timeline) != nil {
		return errMustRepeat
	}
	return nil
}
