package query

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync/atomic"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/stack"
)

// errRestart is not temporary, so that the handler returns instead of retrying.
var errRestart = failure.New(failure.ConditionFailed, "the query method runs again, so that all its queries show one moment")

var errSnapshotEnded = errors.New("query: the store has ended the snapshot")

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
	// absent is set if the store has no snapshots.
	absent bool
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

// NewMoment returns a moment that has no snapshot yet, and that makes no query after ctx has ended. If the handler runs
// again, discarded is the ended moment of its last run, and otherwise nil.
func NewMoment(ctx context.Context, discarded *Moment) *Moment {
	m := &Moment{life: ctx, turn: make(chan struct{}, 1), prepared: make(map[Subject]bool)}
	if discarded != nil {
		maps.Copy(m.prepared, discarded.prepared)
	}
	return m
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

// Err returns the result of Restart if that has been called, and otherwise nil.
func (m *Moment) Err() error {
	if m.restarts.Load() {
		return errRestart
	}
	return nil
}

// End releases the snapshot after the moment's context has ended, and reports whether the handler must run again.
func (m *Moment) End() (again bool) {
	m.turn <- struct{}{}
	defer func() { <-m.turn }()
	_ = m.release() // sets m.restarts
	return m.restarts.Load()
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
	var absent, shown bool
	func() {
		defer func() { <-m.turn }() // the handler may recover from a panic
		if !m.absent {
			building, err = m.read(ctx, s, r)
		}
		absent, shown = m.absent, m.shown
	}()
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
	if err := m.life.Err(); err != nil {
		return false, err
	}
	if err := m.prepare(s, r); err != nil {
		return false, err
	}
	read := func(reads context.Context) (err error) {
		m.absent = !isolated(reads)
		if !m.absent {
			building, err = r.Read(reads)
		}
		return err
	}
	if !m.open.run(ctx, func(pinned context.Context) { err = s.isolate(pinned, read) }) {
		err = cmp.Or(m.release(), m.life.Err(), errSnapshotEnded)
	}
	m.shown = m.shown || (err == nil && !m.absent)
	_, described := errors.AsType[*failure.Error](err)
	broken := err != nil && !described && ctx.Err() == nil
	if !m.shown || broken {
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
	m.open = s.openSnapshot(reads, r.Kind)
	return nil
}

// release ends the snapshot, if there is one. If the store then reports an error, the results so far are void.
func (m *Moment) release() error {
	if m.open == nil {
		return nil
	}
	close(m.open.released)
	<-m.open.ended
	err := m.open.err
	m.open = nil
	if err != nil && m.shown {
		return m.Restart()
	}
	return err
}

// openSnapshot is a snapshot that a goroutine keeps open. The reads run on their callers' goroutines, whose stacks have grown already.
type openSnapshot struct {
	purging bool // the result of Scanner.Purging before the snapshot
	// idle has the snapshot's context while the snapshot is open and no read has it. Its capacity is 1.
	idle     chan context.Context
	released chan struct{}
	// ended is closed after err has been set, which is nil unless the store has failed.
	ended chan struct{}
	err   error
}

func (s *Scanner) openSnapshot(ctx context.Context, name string) *openSnapshot {
	o := &openSnapshot{purging: s.Purging(), idle: make(chan context.Context, 1), released: make(chan struct{}), ended: make(chan struct{})}
	go func() {
		defer close(o.ended)
		stack.Reserve[[4 << 10]byte]()
		o.err = s.pin(ctx, name, o.keep)
	}()
	return o
}

// keep offers the snapshot until that is released or its context ends, and then waits for the read that has it.
func (o *openSnapshot) keep(ctx context.Context) {
	o.idle <- ctx
	select {
	case <-o.released:
	case <-ctx.Done():
	}
	<-o.idle
}

// run calls read unless the snapshot has ended, and reports whether it did. The context of read ends with ctx.
func (o *openSnapshot) run(ctx context.Context, read func(context.Context)) bool {
	select {
	case pinned := <-o.idle:
		defer func() { o.idle <- pinned }()
		reads, cancel := context.WithCancel(pinned)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		read(reads)
		return true
	case <-o.ended:
		return false
	}
}
