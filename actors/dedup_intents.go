package actors

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Before a slow handler or a task makes a write that later runs must repeat, it stores that intent with its own grain;
// see grains/intents.go. This file keeps the log among the grain's results, in pages (record.IntentPageID). Only the
// current run may change it, so a run that has been replaced cannot add a write of which its successor does not know.

// intentLog is the access of one run to its log. It implements kind.IntentLog.
type intentLog struct {
	// These fields do not change once the run has started. Either slow or attempt is set.
	activation *activation
	kindIndex  int
	key        string
	slow       *slowCall
	attempt    *taskAttempt
	first      bool // no earlier run has had the identity

	// committing counts the changes that wait for a commit.
	committing atomic.Int32

	mu      sync.Mutex // guards the two fields below
	writes  uint32     // the number of calls of Write
	durable int        // the store is known to have so many bytes of the latest text

	// Only the shard's turn may use the fields below.
	id      string
	pages   int    // the store may have so many pages
	applied uint32 // the number of the latest Write that has had its turn
}

// init prepares the log of a run at a grain.
func (l *intentLog) init(s *shard, kindIndex int, key string, first bool) {
	l.activation, l.first = s.activation, first
	l.kindIndex, l.key = kindIndex, key
}

// IsFirst implements kind.IntentLog.
func (l *intentLog) IsFirst() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first && l.writes == 0
}

// IsWaived implements kind.IntentLog.
func (l *intentLog) IsWaived(method string) bool {
	return l.activation.isWaived(l.activation.owner.rt.kinds[l.kindIndex].kind.Name(), l.key, method)
}

// Read implements kind.IntentLog.
func (l *intentLog) Read(ctx context.Context, id string) ([]byte, error) {
	return l.access(ctx, &quernv1.IntentAccess{Id: id})
}

// Write implements kind.IntentLog.
func (l *intentLog) Write(ctx context.Context, id, keptFor string, text []byte, unchanged int) error {
	l.mu.Lock()
	l.writes++
	l.durable = min(l.durable, unchanged)
	number, first := l.writes, l.durable/record.IntentPageBytes
	l.mu.Unlock()

	change := &quernv1.IntentAccess{Id: id, Number: number, KeptFor: keptFor, FirstPage: uint32(first), Text: text[first*record.IntentPageBytes:]}
	switch _, err := l.access(ctx, change); {
	case errors.Is(err, errIntentsCanceled):
		return nil
	case err != nil:
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if number == l.writes {
		l.durable = len(text)
	}
	return nil
}

// access reads or changes the log. For an attempt, it follows the shard to its next owner.
func (l *intentLog) access(ctx context.Context, in *quernv1.IntentAccess) (text []byte, err error) {
	a := l.attempt
	if a == nil {
		return l.accessHere(ctx, in)
	}
	for a.away.Load() == nil {
		text, err = l.accessHere(ctx, in)
		switch {
		case err == nil:
			return text, nil
		case a.away.Load() != nil:
		case !a.hasRunner || !errors.Is(err, failure.Moving) || !wake.After(firstReportRetry, ctx.Done()): // a shard may refuse calls before it leaves
			return nil, l.explainToAttempt(err)
		}
	}
	if text, err = a.away.Load().accessLog(ctx, in); err != nil {
		return nil, l.explainToAttempt(err)
	}
	return text, nil
}

// accessHere is like access for the activation to which the log belongs.
func (l *intentLog) accessHere(ctx context.Context, in *quernv1.IntentAccess) ([]byte, error) {
	s, done := l.activation.owner, make(chan error, 1)
	if in.GetNumber() != 0 {
		w := &intentWrite{log: l, change: in, done: done}
		s.submitWork(l.kindIndex, l.key, w, w)
		return nil, awaitIntents(ctx, done)
	}
	w := &intentRead{log: l, id: in.GetId(), done: done}
	s.submitWork(l.kindIndex, l.key, w, w)
	if err := awaitIntents(ctx, done); err != nil {
		return nil, err
	}
	return w.text, nil
}

// awaitIntents waits for the result of a work.
func awaitIntents(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return op.GaveUp(ctx)
	}
}

// extent returns the log's ID, and the number of pages that the store may have. Only a turn may call it.
func (l *intentLog) extent() (id string, pages int) { return l.id, l.pages }

// noteExtent records that the store may have so many pages. Only a turn may call it.
func (l *intentLog) noteExtent(id string, pages int) {
	if pages > l.pages {
		l.id, l.pages = id, pages
	}
}

var (
	// errIntentsCanceled means that the log was not changed because its task is canceled. No attempt follows, so the
	// write may go ahead. And the cause may have been a purge, after which nothing must be stored.
	errIntentsCanceled = failure.New(failure.Canceled, "the task was canceled")
	errRunReplaced     = failure.New(failure.Moving, "the handler can no longer write: it has ended, or was interrupted and will run again")
	errAttemptReplaced = failure.New(failure.FencedToken, "the attempt can no longer write: it has ended, or was superseded")
)

// explainToAttempt replaces the error of a work if the attempt has been canceled or interrupted, because a shard that
// has moved gives the work no turn.
func (l *intentLog) explainToAttempt(err error) error {
	switch cause := context.Cause(&l.attempt.context); {
	case errors.Is(cause, errTaskCanceled):
		return errIntentsCanceled
	case errors.Is(cause, errTaskMoving), errors.Is(cause, errTaskStopping):
		return errAttemptReplaced
	default:
		return err
	}
}

// checkRun returns an error unless the log's run is the current one of its call or task.
func (l *intentLog) checkRun(s *shard) error {
	switch a := l.attempt; {
	case a == nil && (l.activation != s.activation || l.slow.state.Load() != slowRuns):
		return errRunReplaced
	case a == nil:
		return nil
	case l.activation != s.activation || !s.tasks.current(a) || a.stage != attemptRunning:
		return errAttemptReplaced
	case a.canceled:
		return errIntentsCanceled
	default:
		return nil
	}
}

// needs returns the needs of the log's works. They find their grain themselves, because it must not expire meanwhile.
func (l *intentLog) needs() needs {
	if l.slow != nil {
		return needsRepeat | needsFrozen
	}
	return needsRepeat
}

// intentRead is the work that reads a log, one page after the other.
type intentRead struct {
	log  *intentLog
	id   string
	done chan error

	grain *grain // a rollback replaces it, and makes text obsolete
	text  []byte
}

func (w *intentRead) needs() needs { return w.log.needs() }

// Completed implements op.Completer.
func (w *intentRead) Completed(_ uint64, err error) { w.done <- err }

func (w *intentRead) turn(s *shard, _ *grain, c *call) {
	if err := w.log.checkRun(s); err != nil {
		c.complete(err)
		return
	}
	g := s.residents.find(c.kindIndex, c.key)
	if g != w.grain {
		w.grain, w.text = g, nil
	}
	for len(w.text)%record.IntentPageBytes == 0 {
		id := record.IntentPageID(w.id, len(w.text)/record.IntentPageBytes)
		if s.dedup.needsLookup(g, c, id) || g.is(loading) {
			g.extras().loadWaiters.add(&s.waiting, c)
			return
		}
		result, found, err := s.dedup.result(g.dedup().entries.Get(id))
		if err != nil {
			c.complete(err)
			return
		}
		page := result.IntentPage()
		if !found || len(page) == 0 {
			break
		}
		w.text = append(w.text, page...)
	}
	if len(w.text) == 0 {
		c.complete(nil)
		return
	}
	w.log.noteExtent(w.id, intentPages(w.text))
	s.gate.answer(g, 0, c, nil)
}

// intentPages returns the number of pages that a log occupies.
func intentPages(text []byte) int {
	return (len(text) + record.IntentPageBytes - 1) / record.IntentPageBytes
}

// intentWrite is the work that stores a log.
type intentWrite struct {
	log     *intentLog
	change  *quernv1.IntentAccess
	done    chan error
	counted bool // in log.committing
}

func (w *intentWrite) needs() needs { return w.log.needs() }

// Completed implements op.Completer.
func (w *intentWrite) Completed(_ uint64, err error) {
	if w.counted {
		w.log.committing.Add(-1)
	}
	w.done <- err
}

func (w *intentWrite) turn(s *shard, _ *grain, c *call) {
	l := w.log
	if err := l.checkRun(s); err != nil {
		c.complete(err)
		return
	}
	if w.change.GetNumber() < l.applied { // its caller has given up, and has written again
		c.complete(errRunReplaced)
		return
	}
	g := s.residents.find(c.kindIndex, c.key)
	if s.dedup.mayBePurging(g) || g.is(loading) {
		g.extras().loadWaiters.add(&s.waiting, c)
		return
	}
	id, text, first := w.change.GetId(), w.change.GetText(), int(w.change.GetFirstPage())
	pages := first + intentPages(text)
	l.applied = w.change.GetNumber()
	l.noteExtent(id, pages)
	for i := first; i < pages; i++ {
		start := (i - first) * record.IntentPageBytes
		page := text[start:min(len(text), start+record.IntentPageBytes)]
		encoded, err := record.EncodeIntentPage(page, s.now(), w.change.GetKeptFor())
		if err != nil {
			c.complete(failure.Wrap(err, failure.Internal, "cannot encode the record of the handler's writes"))
			return
		}
		s.dedup.store(s.dedup.overwritten(g, record.IntentPageID(id, i)), encoded, s.now())
	}
	end := l.pages
	if len(text)%record.IntentPageBytes == 0 { // a page of an expired log must not continue this one
		end = max(end, pages+1)
	}
	for i := pages; i < end; i++ {
		s.dedup.remove(g, record.IntentPageID(id, i))
	}
	if l.slow != nil {
		s.gate.noteUnrepeatable() // a broken joint would restart the handler
	}
	if !w.counted {
		w.counted = true
		l.committing.Add(1)
	}
	c.wrote = true
	s.gate.answer(g, 0, c, nil)
}

// endIntents makes the next commit, which has the final result of a run, delete that run's log. It reports whether there is one.
func (d *dedup) endIntents(g *grain, l *intentLog) bool {
	for i := range l.pages {
		d.remove(g, record.IntentPageID(l.id, i))
	}
	return l.pages > 0
}

// overwritten returns the entry of a record that is about to be replaced without a lookup.
func (d *dedup) overwritten(g *grain, id string) *dedupEntry {
	t := d.table(g)
	e := t.entries.Get(id)
	if e == nil {
		e = t.newEntry(id, true)
	}
	e.known = true
	return e
}

// remove makes the next commit delete a record, if it exists.
func (d *dedup) remove(g *grain, id string) {
	e := d.overwritten(g, id)
	e.record = nil
	e.users++
	e.table.changed = append(e.table.changed, e)
	d.shard.gate.markDirtyExceptState(g)
	d.shard.gate.charge(recordOverhead + len(g.key) + len(id))
}
