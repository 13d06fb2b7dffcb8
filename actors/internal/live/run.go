package live

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/problem"
)

// The limits of one run of a query method.
const (
	maxRunReads = 256
	maxRunRows  = 10_000
	// maxScanPage limits the further pages of a scan, which count toward maxRunRows even if the handler stops before them.
	maxScanPage = 500
)

const (
	// A read that has failed for a temporary reason is repeated after a pause, which grows from firstRetry to lastRetry.
	firstRetry, lastRetry = 20 * time.Millisecond, time.Second
	// warnAfter is the time after which such a read is logged.
	warnAfter = 10 * time.Second
)

var (
	errTooManyReads = failure.New(failure.Limit, "too many queries and reads in one run of a query method: limit %d", maxRunReads)
	errTooManyRows  = failure.New(failure.Limit, "too many rows or groups in one run of a query method: limit %d", maxRunRows)
	errRunEnded     = failure.New(failure.Canceled, "the query method has ended")
	errNoRoom       = errors.New("live: no room for the sources of a run")
	errGathering    = failure.New(failure.StoreUnavailable, "the grain has moved, and waits for its watchers")
)

// watch holds the runs of the polls that share a query. Queries.mu guards its fields.
type watch struct {
	key   queryKey
	table *Table
	// last is the latest run that has ended, and running is a later one. Either may be nil.
	last, running *reader
	used          time.Time
	// version is the topic's version at the latest read that last has answered.
	version uint64
}

// run is one run of a query method. It implements kind.QueryHost.
type run struct {
	qs   *Queries
	room roomKey
	// ctx is the parent of the handler's context. The cause with which abort ends it replaces the handler's result.
	ctx   context.Context
	abort context.CancelCauseFunc

	// restarted is set once an attempt has been discarded.
	restarted bool

	// The remaining fields are only for a watched run.
	read *Read
	*reader
	version uint64 // of the read, which a repetition changes
	// since is Queries.clock after the run has collected the notices.
	since   uint64
	results results
	// volatile is set if the reply depends on more than the state and the sources.
	volatile atomic.Bool
	// crowded is set if the sources had no room. The run then reads like a call. Queries.mu guards it.
	crowded bool
}

// reader is the part of a watched run that outlasts it. Queries.mu guards its fields.
type reader struct {
	watch *watch
	// sources has the version at which each source was first read, and is nil after release.
	sources  map[*source]uint64
	reusable bool
	state    [sha256.Size]byte
	reply    []byte
	// swept is set if the reply can change without a notice, so that each sweep must repeat the run.
	swept bool
}

// unread is the version of a source that a run has yet to read.
const unread = ^uint64(0)

// Host returns the host for one run of a query method. The read is nil unless the run is for watchers.
func (qs *Queries) Host(storedKind, key, method string, read *Read) kind.QueryHost {
	r := &run{qs: qs, room: roomKey{storedKind, key, method}, read: read}
	if read != nil {
		r.version = read.version
	}
	return r
}

// Evaluate implements kind.QueryHost.
func (r *run) Evaluate(
	ctx context.Context, state func([]byte) ([]byte, error), handle kind.QueryHandler,
) (reply []byte, err error) {
	r.ctx, r.abort = context.WithCancelCause(ctx)
	defer r.abort(nil)
	if r.read == nil {
		reply, err = r.runHandler(handle)
	} else {
		reply, err = r.evaluateWatched(state, handle)
	}
	switch cause := context.Cause(r.ctx); cause {
	case nil:
		return reply, err
	case context.DeadlineExceeded: //nolint:errorlint // a cause from abort may wrap it
		return nil, failure.New(failure.DeadlineExceeded, "%s did not finish in time; a query method may take %v", r.room.method, kind.QueryLimit)
	case context.Canceled:
		return nil, host.ErrStopping // in all other cases, the shard has taken the call back
	default:
		return nil, cause
	}
}

func (r *run) evaluateWatched(state func([]byte) ([]byte, error), handle kind.QueryHandler) ([]byte, error) {
	qs := r.qs
	encoded, err := state(nil)
	if err != nil {
		return nil, failure.Wrap(err, failure.HandlerFailed, "cannot encode the state: %v", err)
	}
	r.reader = &reader{state: sha256.Sum256(encoded)}
	if qs.cfg.Unstored[r.room.kind] { // an equal encoding does not mean an equal state
		r.volatile.Store(true)
	}
	if err := qs.collect(r.ctx); err != nil {
		return nil, err
	}
	r.since = qs.clock.Add(1)
	defer qs.chargeRun(time.Now(), qs.cfg.CPUTime())
	if reply, ok := r.reuse(); ok {
		return reply, nil
	}
	if !r.begin() {
		r.retry(host.Unreadable(r.ctx.Err()))
		return nil, errRunEnded
	}
	qs.runs.Add(1)
	reply, err := r.runHandler(handle)

	qs.mu.Lock()
	defer qs.mu.Unlock()
	if r.sources == nil { // a later run has taken over
		return reply, err
	}
	r.replaceLast()
	if r.crowded {
		r.volatile.Store(true)
		r.swept = true
		qs.release(r.reader)
		qs.crowdedRuns.Add(1)
	} else if r.restarted { // the snapshot may be older than some windows, which have then missed notices
		r.volatile.Store(true)
		qs.wake(r.watch)
	}
	// A query that callers share must not keep a reply that suits only one of them.
	r.reusable = err == nil && r.ctx.Err() == nil && !r.volatile.Load() && !r.read.observed.Load() && qs.bytes < qs.cfg.MaxBytes
	if r.reusable {
		r.reply = reply
		qs.bytes += int64(cap(reply))
	}
	return reply, err
}

// replaceLast makes r the last run of its watch. Unless the topic has changed, other polls still have the reply of the
// previous run, so r takes over what that depends on. qs.mu must be held.
func (r *run) replaceLast() {
	w, previous := r.watch, r.watch.last
	if previous != nil && w.version == r.version {
		own := len(r.sources)
		for s, version := range previous.sources {
			if !s.readers[r.reader] {
				s.readers[r.reader] = true
				r.sources[s] = version
			}
		}
		r.swept = r.swept || previous.swept
		if r.swept || len(r.sources) > own { // the next run must get rid of them
			r.volatile.Store(true)
		}
		if len(r.sources) > maxRunReads+1 { // more than one run can have
			r.qs.wake(w)
		}
	}
	r.qs.release(previous)
	w.last, w.running = r.reader, nil
	w.version = r.version
}

// reuse returns the reply of the previous run, unless anything that it depends on has changed. It reads all windows of
// that run together, because the handler will probably need them again.
func (r *run) reuse() (reply []byte, ok bool) {
	var sources map[*source]uint64
	r.qs.mu.Lock()
	w := r.qs.watches[r.read.query.queryKey]
	if w != nil && w.last != nil {
		sources, reply = maps.Clone(w.last.sources), w.last.reply
		ok = w.last.reusable && w.last.state == r.state
		w.used = time.Now()
	}
	r.qs.mu.Unlock()
	windows := slices.DeleteFunc(slices.Collect(maps.Keys(sources)), func(s *source) bool { return s.window == nil })
	r.results = newResults(r.qs.readWindows(r.ctx, windows, r.since))
	for s, version := range sources {
		if s.version.Load() != version || r.results.of[s].err != nil {
			return nil, false
		}
		if s.id.grain != "" && r.read.joined { // the grain's method may depend on the time, or may have been blocked
			return nil, false
		}
	}
	if ok {
		r.qs.mu.Lock()
		w.version = r.version
		r.qs.mu.Unlock()
	}
	return reply, ok
}

// begin makes r the running run of its watch, unless its context has ended.
func (r *run) begin() bool {
	qs, key := r.qs, r.read.query.queryKey
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if r.ctx.Err() != nil {
		return false
	}
	if qs.watches[key] == nil {
		qs.watches[key] = &watch{key: key, table: r.read.table}
	}
	r.watch = qs.watches[key]
	qs.release(r.watch.running) // its handler has panicked, or has been abandoned
	r.watch.running = r.reader
	r.watch.used = time.Now()
	r.sources = make(map[*source]uint64)
	return true
}

// release removes a reader from its sources. r may be nil. qs.mu must be held.
func (qs *Queries) release(r *reader) {
	if r == nil {
		return
	}
	for s := range r.sources {
		delete(s.readers, r)
		if len(s.readers) == 0 {
			qs.removeSource(s)
		}
	}
	qs.bytes -= int64(cap(r.reply))
	r.sources, r.reply = nil, nil
}

// use makes the run a reader of a source, which it creates if necessary. From then on, the run misses no change.
// If the error is errNoRoom, the run must go on without sources.
func (r *run) use(id sourceID, create func() (*source, error)) (*source, error) {
	s, since, err := r.join(id, nil)
	if s == nil && err == nil {
		if s, err = create(); err == nil {
			s, since, err = r.join(id, s)
		}
	}
	if err != nil {
		return nil, err
	}
	return s, r.qs.collectSince(r.ctx, since) // tells the nodes about a new kind
}

// join is the part of use that needs Queries.mu. If there is no such source, it adds fresh, or returns nil if that is nil.
func (r *run) join(id sourceID, fresh *source) (s *source, kindSince uint64, _ error) {
	qs := r.qs
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if r.sources == nil || r.watch.running != r.reader {
		return nil, 0, errRunEnded
	}
	full := qs.bytes >= 2*qs.cfg.MaxBytes
	r.crowded = r.crowded || (full && r.read.resumed)
	if r.crowded {
		return nil, 0, errNoRoom
	}
	s = qs.sources[id]
	if s == nil && fresh == nil {
		return nil, 0, nil
	}
	if full || (s == nil && !r.read.resumed && qs.bytes >= qs.cfg.MaxBytes) {
		refusal := failure.New(failure.TooManyFollowers,
			"the watched queries of this node need too much memory: limit %d bytes, which is an eighth of the memory budget", qs.cfg.MaxBytes)
		r.abort(refusal.After(time.Second))
		return nil, 0, errRunEnded
	}
	if s == nil {
		s = fresh
		s.id = id
		qs.addSource(s)
	}
	if !s.readers[r.reader] {
		s.readers[r.reader] = true
		s.wokenIn = 0
		r.sources[s] = unread
	}
	if of := qs.kinds[s.kind]; of != nil {
		kindSince = of.since
	}
	return s, kindSince, nil
}

// saw notes the version at which the run has read a source, unless it has read that source before.
func (r *run) saw(s *source, version uint64) {
	r.qs.mu.Lock()
	defer r.qs.mu.Unlock()
	if r.sources[s] == unread {
		r.sources[s] = version
	}
}

// ReadsClock implements kind.QueryHost.
func (r *run) ReadsClock() { r.volatile.Store(true) }

// Watchers implements kind.QueryHost.
func (r *run) Watchers() []string {
	if r.read != nil {
		s, err := r.use(sourceID{room: r.room}, func() (*source, error) { return new(source), nil })
		if err == nil { // otherwise the run has ended, or is crowded
			r.saw(s, s.version.Load())
		}
	}
	users, wait := r.qs.watchers(r.room)
	if r.read != nil && wait > 0 {
		r.read.repeatAfter.Store(int64(wait))
		r.abort(errGathering)
	}
	return users
}

// retry ends the run, and makes its read start again after a pause.
func (r *run) retry(cause error) {
	qs, age := r.qs, time.Since(r.read.began)
	r.read.repeatAfter.Store(int64(min(max(age, firstRetry), lastRetry)))
	r.abort(cause)
	qs.mu.Lock()
	warns := age >= warnAfter && time.Since(qs.warned) >= warnAfter
	if warns {
		qs.warned = time.Now()
	}
	qs.mu.Unlock()
	if warns {
		qs.cfg.Log.Warn("a watched query method cannot read its data",
			slog.String("kind", r.room.kind), slog.String("method", r.room.method), slog.Any("err", cause),
			problem.QueryMethodWaits.Recent())
	}
}
