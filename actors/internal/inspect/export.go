package inspect

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// An export takes many requests, which must all show one moment. So its first request starts a goroutine that keeps a
// snapshot, and reads each page from it. A cursor is the export's ID, a colon, and the cursor of query.Scanner.Export.

const (
	// maxExports limits the snapshots of a node, each of which keeps old data or connections.
	maxExports = 8
	// An export whose caller is silent ends after exportIdle, or after crowdedIdle if another one needs its place.
	exportIdle, crowdedIdle = 2 * time.Minute, 10 * time.Second
	// momentTimeout is how long a request looks for a moment at which the store has every message.
	momentTimeout = 5 * time.Second
	// lastMomentPause is the longest pause between two such snapshots.
	lastMomentPause = 50 * time.Millisecond
)

var (
	errExportEnded = failure.New(failure.ConditionFailed,
		"the export's snapshot has ended or is on another node; export again, from one node, and into a file if the reader pauses for %v", exportIdle)
	errManyExports = failure.New(failure.Overloaded, "too many exports are running on this node: limit %d", maxExports).After(time.Second)
	errWritable    = failure.New(failure.ConditionFailed,
		"a cluster on the memory store has no snapshots, so it must stand still for an export: run quern cluster read-only on and quern grain pause first")
	errChanged = failure.New(failure.ConditionFailed,
		"the cluster has changed during the export: keep it read-only, wait for its slow handlers and tasks, and export again")
	errUnsent = failure.New(failure.Overloaded,
		"no snapshot in %v had all messages that had been sent; run quern cluster read-only on for the export", momentTimeout).After(time.Second)
)

// exports has the exports that keep a snapshot.
type exports struct {
	places chan struct{} // has a value for each export
	// crowded is unbuffered. An export that has been idle for crowdedIdle receives from it, and ends.
	crowded chan struct{}
	running sync.WaitGroup

	mu     sync.Mutex
	byID   map[string]*export
	closed bool
}

func (all *exports) init() {
	all.places = make(chan struct{}, maxExports)
	all.crowded = make(chan struct{})
	all.byID = make(map[string]*export)
}

// export is the goroutine of one export.
type export struct {
	id string
	// name and prefix select the grains whose messages the snapshot has. An empty name selects all kinds.
	name, prefix string
	cancel       context.CancelFunc
	requests     chan *pageRequest // unbuffered
	// ended is closed after the snapshot has been released, and err has been set.
	ended chan struct{}
	err   error
}

// pageRequest asks an export for a page. The export closes done if it has set page.
type pageRequest struct {
	in   *quernv1.TransferServiceExportRequest
	page *quernv1.TransferServiceExportResponse
	done chan struct{}
}

// ExportKeys returns one page of an export, without the epoch. It fails with UNKNOWN_KIND, INVALID_FIELD,
// CONDITION_FAILED, OVERLOADED or STORE_UNAVAILABLE. Any failure ends the export, so only the first page is worth a retry.
func (ins *Inspector) ExportKeys(
	ctx context.Context, q *quernv1.TransferServiceExportRequest,
) (page *quernv1.TransferServiceExportResponse, err error) {
	switch {
	case q.GetKeysOnly():
		page, err = ins.exportNames(ctx, q)
	case q.GetAfter() == "":
		page, err = ins.firstPage(ctx, q)
	default:
		page, err = ins.nextPage(ctx, q)
	}
	// The ID that a handler sees depends on the store in which its message was sent.
	store := ins.store.Info().ClusterID
	for _, key := range page.GetKeys() {
		for _, m := range key.GetMessages() {
			if len(m.GetStoreId()) == 0 && m.GetTask() == nil {
				m.StoreId = store[:]
			}
		}
	}
	return page, err
}

// exportNames reads a page without a snapshot, for a caller that uses only its keys.
func (ins *Inspector) exportNames(
	ctx context.Context, q *quernv1.TransferServiceExportRequest,
) (*quernv1.TransferServiceExportResponse, error) {
	ctx, err := ins.prepareToShow(ctx, q.GetKind(), q.GetPrefix())
	if err != nil {
		return nil, err
	}
	decided, _, err := ins.scanner.Decided(ctx, ins.scanner.Records)
	if err != nil {
		return nil, scanError(ctx, err)
	}
	page, err := decided.Export(ctx, q)
	return page, scanError(ctx, err)
}

func (ins *Inspector) firstPage(
	ctx context.Context, q *quernv1.TransferServiceExportRequest,
) (*quernv1.TransferServiceExportResponse, error) {
	all := &ins.exports
	if !all.takePlace(ctx) {
		return nil, errManyExports
	}
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	e := &export{id: rand.Text(), prefix: q.GetPrefix(), cancel: cancel, requests: make(chan *pageRequest), ended: make(chan struct{})}
	if !q.GetKeepSnapshot() {
		e.name = q.GetKind()
	}
	if !all.start(e, func() error { return ins.runExport(life, e) }) {
		return nil, host.ErrStopping
	}
	return e.read(ctx, q)
}

// takePlace takes a free place, or else the place of an idle export.
func (all *exports) takePlace(ctx context.Context) bool {
	select {
	case all.places <- struct{}{}:
		return true
	default:
	}
	select {
	case all.crowded <- struct{}{}:
	default:
		return false
	}
	select {
	case all.places <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// start runs an export that has taken a place, unless the node is stopping.
func (all *exports) start(e *export, run func() error) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.closed {
		e.cancel()
		<-all.places
		return false
	}
	all.byID[e.id] = e
	all.running.Go(func() {
		e.err = run()
		e.cancel()
		all.mu.Lock()
		delete(all.byID, e.id)
		all.mu.Unlock()
		<-all.places
		close(e.ended)
	})
	return true
}

func (ins *Inspector) nextPage(
	ctx context.Context, q *quernv1.TransferServiceExportRequest,
) (*quernv1.TransferServiceExportResponse, error) {
	id, after, _ := strings.Cut(q.GetAfter(), ":")
	ins.exports.mu.Lock()
	e := ins.exports.byID[id]
	ins.exports.mu.Unlock()
	if e == nil {
		return nil, errExportEnded
	}
	if q.GetPrefix() != e.prefix || (e.name != "" && q.GetKind() != e.name) {
		return nil, failure.New(failure.InvalidField, "cursor %.200q belongs to an export of another kind or prefix", q.GetAfter())
	}
	q = proto.CloneOf(q)
	q.After = after
	page, err := e.read(ctx, q)
	if cause, ok := errors.AsType[*failure.Error](err); ok && cause.Retryable() {
		err = failure.New(failure.ConditionFailed, "the export has lost its snapshot; export again: %s", cause.Message)
	}
	return page, err
}

// read has the export read a page. The end of ctx ends the export.
func (e *export) read(ctx context.Context, q *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	defer context.AfterFunc(ctx, e.cancel)()
	r := &pageRequest{in: q, done: make(chan struct{})}
	for requests := e.requests; ; requests = nil {
		select {
		case requests <- r:
		case <-r.done:
			return r.page, nil
		case <-ctx.Done():
			e.cancel()
			return nil, ctx.Err()
		case <-e.ended:
			if r.page != nil {
				return r.page, nil
			}
			return nil, cmp.Or(ctx.Err(), e.err, error(errExportEnded))
		}
	}
}

// runExport takes snapshots until one has all messages, and reads the export's pages from that one.
func (ins *Inspector) runExport(ctx context.Context, e *export) error {
	pauses := backoff.New(time.Millisecond, lastMomentPause)
	for began := time.Now(); ; {
		awaited, err := ins.tryExport(ctx, e)
		if awaited != nil {
			err = cmp.Or(ins.awaitEnd(ctx, awaited), err)
		}
		if errors.Is(err, context.Canceled) { // by the caller, who reports that itself, or by the node or the store
			return host.ErrStopping
		}
		if err != error(errUnsent) || time.Since(began) > momentTimeout || !wake.After(pauses.Next(), ctx.Done()) { //nolint:errorlint // other errors have the same reason
			return scanError(context.WithoutCancel(ctx), err)
		}
	}
}

func (ins *Inspector) awaitEnd(ctx context.Context, h *query.CommittedHold) error {
	reads, err := ins.prepareScan(ctx)
	if err != nil {
		return err
	}
	return ins.scanner.AwaitEnd(reads, h)
}

// tryExport serves an export from one snapshot. If that lacks a message, tryExport returns errUnsent, and the hold that has
// the message, if any.
func (ins *Inspector) tryExport(ctx context.Context, e *export) (awaited *query.CommittedHold, _ error) {
	arrived, _ := ins.node.LocalMessages()
	reads, err := ins.prepareToShow(ctx, e.name, e.prefix)
	if err != nil {
		return nil, err
	}
	serve := func(ctx context.Context, records storage.Reader, confirm func() error) error {
		if now, underway := ins.node.LocalMessages(); underway || now != arrived {
			return errUnsent
		}
		decided, unsent, err := ins.scanner.Decided(ctx, records)
		if err != nil {
			return err
		}
		for i := range unsent {
			if decided.Concerns(&unsent[i], e.name, e.prefix) {
				awaited = &unsent[i]
				return errUnsent
			}
		}
		return e.serve(ctx, decided, confirm, ins.exports.crowded)
	}
	err = storage.Keep(reads, ins.scanner.Records, func(ctx context.Context, snapshot storage.Reader) error {
		return serve(ctx, snapshot, func() error { return nil })
	})
	if !errors.Is(err, storage.ErrNoSnapshots) {
		return awaited, err
	}
	before, err := ins.scanner.Stillness(reads)
	if err != nil {
		return nil, err
	}
	if !before.ReadOnly {
		return nil, errWritable
	}
	err = serve(reads, ins.scanner.Records, func() error {
		after, err := ins.scanner.Stillness(reads)
		if err == nil && after != before {
			return errChanged
		}
		return err
	})
	return awaited, err
}

// serve answers requests until the last page has been read, or the caller has left. It calls confirm before it
// returns the last page of a request's kinds.
func (e *export) serve(ctx context.Context, from *query.Scanner, confirm func() error, crowded <-chan struct{}) error {
	for {
		r, err := e.awaitRequest(ctx, crowded)
		if r == nil {
			return err
		}
		page, err := from.Export(ctx, r.in)
		last := page.GetNext() == ""
		if err == nil && last {
			err = confirm()
		}
		if err := cmp.Or(ctx.Err(), err); err != nil {
			return err
		}
		page.Snapshot = e.id + ":"
		if !last {
			page.Next = page.GetSnapshot() + page.GetNext()
		}
		r.page = page
		if last && !r.in.GetKeepSnapshot() {
			return nil // the caller gets the page once the snapshot has been released
		}
		close(r.done)
	}
}

// awaitRequest returns nil if the export must end.
func (e *export) awaitRequest(ctx context.Context, crowded <-chan struct{}) (*pageRequest, error) {
	idle := time.NewTimer(crowdedIdle)
	defer idle.Stop()
	var yields <-chan struct{}
	for {
		select {
		case r := <-e.requests:
			return r, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-yields:
			return nil, nil
		case <-idle.C:
			if yields != nil {
				return nil, nil
			}
			yields = crowded
			idle.Reset(exportIdle - crowdedIdle)
		}
	}
}

// EndExports ends all exports, refuses further ones, and waits until their snapshots have been released.
func (ins *Inspector) EndExports() {
	all := &ins.exports
	all.mu.Lock()
	all.closed = true
	for _, e := range all.byID {
		e.cancel()
	}
	all.mu.Unlock()
	all.running.Wait()
}
