package query

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// longMoment is the time after which a moment that holds a connection counts as a long read.
const longMoment = 250 * time.Millisecond

// errRestart is not temporary, so that the handler returns instead of retrying.
var errRestart = failure.New(failure.ConditionFailed, "the query method runs again, so that all its queries show one moment")

// Moment gives all queries of a handler the snapshot that its first query takes. If that snapshot cannot answer a later
// query, the handler must run again. The methods may be called concurrently.
type Moment struct {
	life     context.Context
	restarts atomic.Bool

	// turn is the lock of the fields below.
	turn chan struct{}
	open *openSnapshot // may be nil
	// shown is set once a query has a result from the snapshot.
	shown bool
	// absent is set if the store has no snapshots, and long if the next one must wait for other long reads.
	absent, long bool
	// prepared has the subjects for which Reading.CatchUp has succeeded before the snapshot.
	prepared map[Subject]bool
}

// Subject identifies the queries that wait for the same things before they read.
type Subject struct {
	Kind    string
	Indexed bool
}

// Reading is one try of a page or a total.
type Reading struct {
	Subject

	// CatchUp is as in [Scanner.NewWindow], and Read calls [Scanner.Find] or [Scanner.Total].
	CatchUp func(context.Context) (context.Context, error)
	Read    func(context.Context) (building bool, _ error)
}

func (r Reading) alone(ctx context.Context) (building bool, _ error) {
	reads, err := r.CatchUp(ctx)
	if err != nil {
		return false, err
	}
	return r.Read(reads)
}

// NewMoment returns a moment that has no snapshot yet. None outlasts ctx.
func NewMoment(ctx context.Context) *Moment {
	return &Moment{life: ctx, turn: make(chan struct{}, 1), prepared: make(map[Subject]bool)}
}

type momentKey struct{}

// Join returns a context whose queries belong to the moment.
func (m *Moment) Join(ctx context.Context) context.Context {
	return context.WithValue(ctx, momentKey{}, m)
}

// Restart notes that the handler must run again, and returns the error for its query.
func (m *Moment) Restart() error {
	m.restarts.Store(true)
	return errRestart
}

// Err returns the result of Restart if that has been called since the last End, and otherwise nil.
func (m *Moment) Err() error {
	if m.restarts.Load() {
		return errRestart
	}
	return nil
}

// End releases the snapshot after the handler has returned, and reports whether the handler must run again.
func (m *Moment) End() (again bool) {
	m.turn <- struct{}{}
	defer func() { <-m.turn }()
	_ = m.release() // sets m.restarts
	m.shown = false
	return m.restarts.Swap(false)
}

// Read runs a reading in the moment of its context, if there is one.
func (s *Scanner) Read(ctx context.Context, r Reading) (building bool, err error) {
	m, ok := ctx.Value(momentKey{}).(*Moment)
	if !ok {
		return r.alone(ctx)
	}
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return false, ctx.Err()
	}
	err = errLongRead
	for errors.Is(err, errLongRead) && !m.absent {
		building, err = m.read(ctx, s, r)
	}
	absent, shown := m.absent, m.shown
	<-m.turn
	if absent {
		return r.alone(ctx)
	}
	if building && shown { // the index may have been completed after the snapshot
		if building, err = r.alone(ctx); err == nil {
			err = m.Restart()
		}
	}
	return building, err
}

func (m *Moment) read(ctx context.Context, s *Scanner, r Reading) (building bool, err error) {
	if err := m.prepare(s, r); err != nil {
		return false, err
	}
	ran := m.open.run(ctx, func(reads context.Context) {
		m.absent = !isolated(reads)
		if !m.absent {
			building, err = r.Read(reads)
		}
	})
	if !ran {
		if err = m.release(); err == nil {
			err = errLongRead
		}
	}
	m.long = m.long || errors.Is(err, errLongRead)
	m.shown = m.shown || (err == nil && !m.absent)
	if _, described := errors.AsType[*failure.Error](err); !m.shown || (err != nil && !described) {
		_ = m.release() // a retry needs a new snapshot
	}
	return building, err
}

// prepare makes m.open a snapshot that suits a reading.
func (m *Moment) prepare(s *Scanner, r Reading) error {
	if m.open != nil {
		mayBeEarly := m.open.purging || s.memoOf(r.Kind).rebuilds.Load()
		if m.prepared[r.Subject] || !mayBeEarly {
			return nil
		}
	}
	reads, err := r.CatchUp(m.life)
	if err != nil {
		return err
	}
	m.prepared[r.Subject] = true
	if m.shown {
		return m.Restart()
	}
	m.open = s.openSnapshot(reads, r.Kind, m.long)
	return nil
}

// release ends the snapshot, if there is one. If the store then reports an error, the results so far are void.
func (m *Moment) release() error {
	if m.open == nil {
		return nil
	}
	close(m.open.reads)
	<-m.open.ended
	err := m.open.err
	m.open = nil
	if err != nil && m.shown {
		return m.Restart()
	}
	return err
}

// openSnapshot is a goroutine that has a snapshot, and runs reads on it.
type openSnapshot struct {
	purging bool // the result of Scanner.Purging before the snapshot
	reads   chan func(context.Context)
	// ended is closed after err has been set, which is nil if the snapshot was released, or has made room for other reads.
	ended chan struct{}
	err   error
}

func (s *Scanner) openSnapshot(ctx context.Context, name string, long bool) *openSnapshot {
	o := &openSnapshot{purging: s.Purging(), reads: make(chan func(context.Context)), ended: make(chan struct{})}
	go func() {
		defer close(o.ended)
		o.err = s.isolateOnce(ctx, long, func(ctx context.Context) error { return o.serve(ctx, s) }, name)
	}()
	return o
}

func (o *openSnapshot) serve(ctx context.Context, s *Scanner) error {
	if !s.distant() { // the snapshot holds only memory, and the handler has a time limit
		isolationOf(ctx).long = true
	}
	becomesLong := time.NewTimer(longMoment)
	defer becomesLong.Stop()
	for keeps := true; keeps; {
		select {
		case read, ok := <-o.reads:
			if !ok {
				return nil
			}
			read(ctx)
		case <-becomesLong.C:
			keeps = s.keepSnapshot(ctx) == nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// run calls read unless the snapshot has ended, and reports whether it did. The read gets only the deadline of ctx. Each
// scan cancels the page that it has prefetched, which could close the snapshot's connection.
func (o *openSnapshot) run(ctx context.Context, read func(context.Context)) bool {
	done := make(chan struct{})
	limited := func(reads context.Context) {
		defer close(done)
		deadline, ok := ctx.Deadline()
		if !ok {
			read(reads)
			return
		}
		bounded, cancel := context.WithDeadline(reads, deadline)
		defer cancel()
		read(bounded)
	}
	select {
	case o.reads <- limited:
		<-done
		return true
	case <-o.ended:
		return false
	}
}
