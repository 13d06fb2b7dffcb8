package indexing

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// pageKeys and pageBytes limit the grains of one page.
	pageKeys  = 512
	pageBytes = 4 << 20
	// nodePages is the number of pages that a node runs at a time. A page gives up its slot after
	// slotTimeout, because it may be waiting for a slow handler.
	nodePages   = 2
	slotTimeout = time.Second
	// While the node serves calls, a slot stays unused for slotRest times as long as its last page took.
	slotRest = 4
	// lastRetry is the longest pause before a visit that has failed is repeated.
	lastRetry = time.Minute
)

// purpose says what a page belongs to.
type purpose uint8

const (
	forPass   purpose = iota // the marker's pass
	forCheck                 // see verify.go
	forSearch                // see creation.go
)

// page is one page of a pass, with its visits.
type page struct {
	passes  *Passes
	marker  *marker
	pass    *storev1.Pass // the progress when the page began; never modified
	purpose purpose

	// The reader sets these fields. next is nil if the page is the last one.
	visits []*visit
	keys   int
	next   []byte
	err    error

	running atomic.Int32  // the visits that have not completed
	ended   chan struct{} // closed once they all have
}

// visit is the visit of one grain. It implements op.Completer.
type visit struct {
	page    *page
	key     string
	command kind.Visit
	reply   quernv1.GrainReply
	loaded  bool // the grain was loaded for the visit
	err     error
}

// failure returns the error of a visit that has failed in whole or in part, or nil.
func (v *visit) failure() error { return cmp.Or(v.err, v.command.ListError) }

// continuePass starts the next page of a marker's pass, if one is due.
func (p *Passes) continuePass(m *marker) {
	s := p.shard
	if m.GetPass() == nil || m.spared || m.paging || m.unstored || m.committing || m.awaitsComparison() || s.Stopping() {
		return
	}
	if wait := m.resumeAt - s.Now(); wait > 0 {
		p.retryAfter(time.Duration(wait) * time.Millisecond)
		return
	}
	p.startPage(m, forPass, m.GetPass())
}

// startPage starts the page that follows the progress of a pass.
func (p *Passes) startPage(m *marker, of purpose, progress *storev1.Pass) {
	m.paging = true
	pg := &page{passes: p, marker: m, pass: progress, purpose: of, ended: make(chan struct{})}
	p.shard.Go(pg.run)
}

// run reads the page, and keeps a slot until the shard has visited its grains. It does not run in a turn.
func (pg *page) run(ctx context.Context) {
	s := pg.passes.shard
	node := pg.passes.node
	select {
	case node.slots <- struct{}{}:
		defer func() { <-node.slots }()
	case <-ctx.Done():
		return
	}
	if s.Ended() {
		return
	}
	began := time.Now()
	calls := node.cfg.Calls()
	pg.err = pg.read(ctx)
	s.Post(pg.start)
	timer := time.NewTimer(slotTimeout)
	defer timer.Stop()
	select {
	case <-pg.ended:
	case <-timer.C:
		return
	case <-ctx.Done():
		return
	}
	if len(pg.visits) > 0 && node.cfg.Calls() != calls {
		timer.Reset(slotRest * time.Since(began))
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	}
}

// repeatsFailure reports whether the pass has returned to a grain whose visit has failed.
func (pg *page) repeatsFailure() bool {
	return pg.pass.GetFailedKey() != "" && pg.pass.GetFailedKey() == string(pg.pass.GetNext())
}

// read finds the grains that must be visited. It does not run in a turn.
func (pg *page) read(ctx context.Context) error {
	k := pg.marker.kind
	limit := pageKeys
	size := 0
	if pg.repeatsFailure() {
		limit = 1
	}
	prefix := record.AppendStateKey(nil, k.Name(), "")
	from := slices.Concat(prefix, pg.pass.GetNext())
	return host.Scan(ctx, pg.passes.shard, from, record.PrefixEnd(prefix), func(key, value []byte) bool {
		if pg.keys == limit || size >= pageBytes {
			pg.next = slices.Clone(key[len(prefix):])
			return false
		}
		pg.keys++
		size += len(value)
		var state, entries bool
		if pg.pass.GetMigratesTo() != "" {
			state, entries = k.Outdated(record.WithoutHeader(value))
			if record.HasHold(value) { // its effects may be outdated
				state = true
				entries = true
			}
		}
		creates := pg.purpose == forSearch && hasOnlyEntries(value)
		if pg.pass.GetReindexes() || state || entries || creates || record.HasHold(value) { // see held.go for the holds
			v := &visit{page: pg, key: string(key[len(prefix):])}
			v.command.State = state
			v.command.Entries = entries
			pg.visits = append(pg.visits, v)
		}
		return true
	})
}

// start queues the first turn of each visit.
func (pg *page) start() {
	if pg.err != nil {
		pg.passes.shard.ReadFailed("cannot read the keys of a kind, to index or migrate its grains; retrying", pg.err)
		pg.visits = nil
	}
	pg.queue(pg.visits)
}

// queue queues a turn for each of the given visits. It ends the page if there are none.
func (pg *page) queue(visits []*visit) {
	s := pg.passes.shard
	if len(visits) > 0 && s.Stopping() {
		pg.err = host.ErrStopping
		visits = nil
	}
	if len(visits) == 0 {
		pg.passes.endPage(pg)
		return
	}
	pg.running.Store(int32(len(visits)))
	for _, v := range visits {
		resident := s.Visit(pg.marker.kindIndex, v.key, &v.command, &v.reply, v)
		v.loaded = v.loaded || !resident
	}
}

// Completed implements op.Completer.
func (v *visit) Completed(_ uint64, err error) {
	v.err = err
	if v.page.running.Add(-1) == 0 {
		v.page.passes.shard.Post(v.page.visited)
	}
}

// visited gives another turn to the grains that have more entries to rewrite.
func (pg *page) visited() {
	var unfinished []*visit
	for _, v := range pg.visits {
		if v.err == nil && len(v.reply.GetReply()) > 0 {
			v.command.State = false
			v.command.Position = v.reply.GetReply()
			v.reply.Reply = nil
			unfinished = append(unfinished, v)
		}
	}
	pg.queue(unfinished)
}

// endPage records the progress of a page. It evicts the grains that were loaded only for their visits.
func (p *Passes) endPage(pg *page) {
	s := p.shard
	m := pg.marker
	defer close(pg.ended)
	m.paging = false
	var failed *visit
	for _, v := range pg.visits {
		if v.loaded {
			s.Evict(m.kindIndex, v.key)
		}
		if v.err != nil && !blamesGrain(v.err) {
			pg.err = v.err
		} else if v.failure() != nil && failed == nil {
			failed = v
		}
	}
	switch {
	case pg.purpose == forCheck:
		p.pageVerified(m, pg.next, failed != nil, pg.err)
	case pg.purpose == forSearch:
		p.pageSearched(m, pg.next, failed != nil, pg.err)
	case m.GetPass() == pg.pass: // otherwise, the pass has started again
		p.conclude(m, pg, failed)
	}
	p.advance()
}

// conclude either moves a marker past a page, or lets the page be repeated after a pause. failed is the first
// visit that has failed because of its grain, or nil.
func (p *Passes) conclude(m *marker, pg *page, failed *visit) {
	s := p.shard
	switch {
	case pg.err != nil:
		m.resumeAt = s.Now() + firstRetry.Milliseconds()
	case pg.repeatsFailure() && failed != nil && failed.key == pg.pass.GetFailedKey():
		m.delay = backoff.Grow(m.delay, firstRetry, lastRetry)
		m.resumeAt = s.Now() + m.delay.Milliseconds()
	default:
		p.progress(m, pg, failed)
	}
}

// progress moves a marker past a page.
func (p *Passes) progress(m *marker, pg *page, failed *visit) {
	was := pg.pass
	pass := &storev1.Pass{
		Next: pg.next, Visited: was.GetVisited() + uint64(pg.keys),
		MigratesTo: was.GetMigratesTo(), Reindexes: was.GetReindexes(),
	}
	switch {
	case was.GetFailedKey() != "" && !pg.repeatsFailure():
		pass.FailedKey = was.GetFailedKey()
		pass.Failure = was.GetFailure()
		pass.Unaffected = slices.Clone(was.GetUnaffected())
	case failed != nil:
		pass.FailedKey = failed.key
		pass.Failure = record.ShortReason(record.FailureText(failed.failure()))
		for _, index := range m.GetIndexes() {
			pass.Unaffected = append(pass.Unaffected, index.GetName())
		}
		p.shard.Log().Error("cannot index or migrate a grain; retrying",
			slog.String("kind", m.kind.Name()), slog.String("key", failed.key), slog.Any("err", failed.failure()))
	}
	pass.Unaffected = slices.DeleteFunc(pass.Unaffected, pg.affects)
	m.Pass = pass
	m.unstored = true
	m.delay = 0
	if pg.next != nil {
		return
	}
	if pass.GetFailedKey() != "" {
		pass.Next = []byte(pass.GetFailedKey())
	} else {
		m.Pass = nil
		m.passEnded(was.GetMigratesTo() != "")
	}
	for _, index := range m.GetIndexes() {
		if index.GetBuilt() == 0 && (m.Pass == nil || slices.Contains(pass.GetUnaffected(), index.GetName())) {
			index.Built = p.shard.Next()
		}
	}
}

// affects reports whether a failure has left one of the page's grains without its entries in an index.
func (pg *page) affects(index string) bool {
	return slices.ContainsFunc(pg.visits, func(v *visit) bool { return v.err != nil || slices.Contains(v.command.Failed, index) })
}

// blamesGrain reports whether a visit has failed because of its grain, and not because of the node's load,
// its store or a move.
func blamesGrain(err error) bool {
	for _, reason := range []failure.Reason{failure.Internal, failure.HandlerFailed, failure.Limit, failure.StateTooNew} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return false
}
