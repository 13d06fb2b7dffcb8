package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

// A pin is an exported snapshot, which other transactions can import for as long as the exporting one lasts. A
// READ COMMITTED transaction can export any number of snapshots, so all pins share one, the exporter.
//
// An exporter ends with its last pin. It keeps the server from removing row versions until then, so under a steady
// load it retires: it takes no further pins, and a second exporter starts. That one can retire once the first has ended.

const (
	// retirementAge is the time after which an exporter retires.
	retirementAge = 100 * time.Millisecond
	// exporterIdle is the time after which the server ends a silent exporter, and with it all its pins.
	exporterIdle = 30 * time.Second
)

var (
	_ storage.Pinner = (*Store)(nil)
	_ storage.Pinner = (*Spread)(nil)
)

var errPinLost = fmt.Errorf("%w: the snapshot has been lost with its connection", ErrUnavailable)

// pin is immutable. Callers that have waited together share one.
type pin struct {
	name string
	// A restarted server uses names again. The timeline and the visible transactions identify a snapshot for good.
	timeline, visible string
	// errs is as in readTransaction.
	errs map[uint32]error
}

// pinKey is the context key for a *pin of a store.
type pinKey struct{ store *Store }

// pinRequest asks an exporter for a pin that lasts as long as a context.
type pinRequest struct {
	life context.Context
	// done is closed after pin or err has been set.
	done chan struct{}
	pin  *pin
	err  error
}

// exporters connects the callers of Pin with the goroutines that export.
type exporters struct {
	// requests is unbuffered. The exporter that is in active receives from it.
	requests chan *pinRequest
	// active and retired admit one exporter each.
	active, retired turnstile
}

func newExporters() exporters {
	return exporters{requests: make(chan *pinRequest), active: make(turnstile, 1), retired: make(turnstile, 1)}
}

// Pin implements [storage.Pinner]. All pins together hold at most two connections. If one of those breaks, Isolate
// fails with ErrUnavailable for its pins.
func (s *Store) Pin(ctx context.Context, use func(context.Context) error) error {
	if cap(s.isolating) == 0 {
		return use(ctx)
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.working.done()
	ctx, end := s.bounded(ctx)
	defer end()
	taken, err := s.requestPin(ctx)
	if sqlState(err) != "" { // an export needs a privilege, and room for a file
		return s.Isolate(ctx, use)
	}
	if err == nil && storage.WantsSettled(ctx) {
		err = s.settle(ctx, taken.timeline)
	}
	if err != nil {
		return err
	}
	return use(context.WithValue(ctx, pinKey{s}, taken))
}

// Pin is [Store.Pin] until a second server is added.
func (s *Spread) Pin(ctx context.Context, use func(context.Context) error) error {
	return s.onOnlyServer(ctx, (*Store).Pin, use)
}

func (s *Store) requestPin(ctx context.Context) (*pin, error) {
	r := &pinRequest{life: ctx, done: make(chan struct{})}
	select {
	case s.exporters.requests <- r:
	case s.exporters.active <- struct{}{}:
		e := &exporter{store: s, waiting: []*pinRequest{r}, place: s.exporters.active}
		go e.run()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	select {
	case <-r.done:
		return r.pin, r.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// exporter is the state of one exporting goroutine.
type exporter struct {
	store   *Store
	waiting []*pinRequest
	place   turnstile // exporters.active or exporters.retired
}

func (e *exporter) run() {
	err := e.store.do(e.store.quit, func(_ context.Context, conn *pgx.Conn) error { return e.serve(conn) })
	e.answer(nil, err)
	e.place.leave()
}

// answer completes the waiting requests.
func (e *exporter) answer(taken *pin, err error) {
	for _, r := range e.waiting {
		r.pin, r.err = taken, err
		close(r.done)
	}
	e.waiting = nil
}

// serve runs one transaction, until all its pins have ended.
func (e *exporter) serve(conn *pgx.Conn) error {
	s := e.store
	defer s.endTransaction(conn)
	ctx, cancel := context.WithCancel(s.quit)
	defer cancel()
	ended := make(chan struct{})
	endPin := func() {
		select {
		case ended <- struct{}{}:
		case <-ctx.Done():
		}
	}
	aged := time.NewTimer(retirementAge)
	defer aged.Stop()
	requests := s.exporters.requests
	var retirement turnstile
	for pins := 0; pins > 0 || len(e.waiting) > 0; {
		if len(e.waiting) > 0 {
			e.gather()
			taken, err := s.export(ctx, conn)
			if err != nil {
				return err
			}
			for _, r := range e.waiting {
				pins++
				context.AfterFunc(r.life, endPin)
			}
			e.answer(taken, nil)
		}
		select {
		case r := <-requests:
			e.waiting = append(e.waiting, r)
		case <-ended:
			pins--
		case <-aged.C:
			retirement = s.exporters.retired
		case retirement <- struct{}{}:
			e.place.leave()
			e.place = retirement
			requests, retirement = nil, nil
		}
	}
	return nil
}

// gather takes the requests that have arrived during the last export.
func (e *exporter) gather() {
	for {
		select {
		case r := <-e.store.exporters.requests:
			e.waiting = append(e.waiting, r)
		default:
			return
		}
	}
}

// export exports the current snapshot, in one round trip. It begins a transaction if the connection has none.
func (s *Store) export(ctx context.Context, conn *pgx.Conn) (*pin, error) {
	ctx, cancel := context.WithTimeout(ctx, s.options.Timeout)
	defer cancel()
	var b pgx.Batch
	if conn.PgConn().TxStatus() == 'I' {
		b.Queue("begin isolation level read committed read only")
		b.Queue(fmt.Sprintf("set local idle_in_transaction_session_timeout = %d", exporterIdle.Milliseconds()))
		b.Queue(s.sql.lockTables)
	}
	p := &pin{timeline: timelineOf(conn)}
	b.Queue("select pg_export_snapshot(), txid_current_snapshot()::text").QueryRow(func(row pgx.Row) error {
		return row.Scan(&p.name, &p.visible)
	})
	var err error
	p.errs, err = s.sendWithEpochs(ctx, conn, &b)
	return p, err
}

// begin begins a transaction that has the pin's snapshot. It reports false if the server does not have that snapshot.
func (p *pin) begin(ctx context.Context, s *Store, conn *pgx.Conn) (found bool, _ error) {
	// The name cannot be a parameter, and a batch would prepare a statement for each name.
	// The exporter's lock could end before this transaction has read anything, so it takes its own.
	const statements = beginSnapshot + "; %s; set transaction snapshot '%s'; select txid_current_snapshot()"
	err := withGrace(ctx, func(ctx context.Context) error {
		results, err := conn.PgConn().Exec(ctx, fmt.Sprintf(statements, s.sql.lockTables, p.name)).ReadAll()
		found = err == nil && string(results[3].Rows[0][0]) == p.visible && timelineOf(conn) == p.timeline
		return err
	})
	if sqlState(err) != "" && !conn.IsClosed() {
		return false, nil
	}
	return found, err
}
