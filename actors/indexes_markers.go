package actors

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// A marker says which indexes of a kind are complete in a shard. An activation reads the markers with
// its first load, and so before its first write. If the program declares something else, the marker is
// replaced no later than in the commit of that write.

// marker is the marker of one kind, and the state of its pass.
type marker struct {
	*storev1.Marker

	kindIndex int
	kind      kind.Indexer
	// unstored is set if the next commit must write the marker.
	// Invariant: committing is false unless a commit is in flight.
	unstored, committing bool
	spans                spans
	rebuild              rebuildState
	// stepping is set while a step of the pass is in progress.
	stepping bool
	// resumeAt is the time on the shard's clock before which no step starts, and delay is the last pause.
	resumeAt int64
	delay    time.Duration
}

// tracks reports whether the marker lists the changes of its kind.
func (m *marker) tracks() bool {
	return slices.ContainsFunc(m.GetIndexes(), func(index *storev1.MarkedIndex) bool { return index.GetName() == kind.Changes })
}

type lineageState uint8

const (
	lineageMissing lineageState = iota
	lineageCommitting
	lineageStored
)

// markerLoad is a request to read the markers, and its result.
type markerLoad struct {
	markers []*marker
	lineage lineageState
	err     error
}

// indexRetry is the pause after a failed read or commit.
const indexRetry = time.Second

// start is called when the shard begins to serve. A pass must start even if no grain is called.
func (ix *indexes) start() {
	s := ix.shard
	if ix.markers == nil && slices.ContainsFunc(s.rt.kinds, func(k kindInfo) bool { return k.indexer != nil }) {
		s.residents.nextLoad()
		s.needsFlush = true
	}
}

// wantMarkers returns the request for a load, or nil if the markers are known.
func (ix *indexes) wantMarkers() *markerLoad {
	if ix.markers != nil {
		return nil
	}
	l := &markerLoad{markers: []*marker{}}
	for i := range ix.shard.rt.kinds {
		if k := ix.shard.rt.kinds[i].indexer; k != nil {
			l.markers = append(l.markers, &marker{Marker: new(storev1.Marker), kindIndex: i, kind: k})
		}
	}
	return l
}

// readMarkers reads the markers from the store. It does not run in a turn.
func (r *Runtime) readMarkers(ctx context.Context, shard uint32, l *markerLoad) error {
	if len(l.markers) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	keys := make([][]byte, 0, 2*len(l.markers)+1)
	for _, m := range l.markers {
		keys = append(keys, record.MarkerKey(m.kind.Name()), record.SpanKey(m.kind.Name(), record.OpenSpan))
	}
	err := r.store.Read(ctx, shard, append(keys, []byte{record.TableLineage}), func(i int, value []byte) {
		if i == len(keys) {
			l.lineage = lineageStored
			return
		}
		m := l.markers[i/2]
		if i%2 == 1 {
			m.spans.used = true
		} else if proto.Unmarshal(value, m.Marker) != nil {
			m.Marker = &storev1.Marker{Pass: &storev1.Pass{Reindexes: true}} // everything is built again
			m.unstored = true
		}
	})
	for i := 0; i < len(l.markers) && err == nil; i++ {
		err = r.readSpans(ctx, shard, l.markers[i])
	}
	if err != nil {
		l.err = unreadable(err)
	}
	return l.err
}

// loaded installs the markers of a load. l may be nil.
func (ix *indexes) loaded(l *markerLoad) {
	switch {
	case l == nil:
		return
	case l.err != nil:
		ix.retryAfter(indexRetry)
		return
	}
	ix.markers, ix.lineage = l.markers, l.lineage
	for _, m := range ix.markers {
		m.unstored = m.unstored || m.tracks() || m.spans.used
		ix.beginSpan(m)
		ix.startSample(m)
		if ix.mayLackEntries(m) {
			m.restart(true, m.GetPass().GetMigratesTo())
		}
	}
	ix.enabled = slices.ContainsFunc(ix.markers, func(m *marker) bool { return len(m.GetIndexes()) > 0 })
	ix.advance()
	for _, work := range ix.waiting {
		work()
	}
	ix.waiting = nil
}

// advance makes the markers agree with the program, and continues their passes.
func (ix *indexes) advance() {
	for _, m := range ix.markers {
		if len(m.kind.Indexes()) > 0 && !ix.enabled {
			ix.enabled = ix.shard.rt.cfg.UseFeature(featureIndexes) == nil
		}
	}
	var stuck *string
	for _, m := range ix.markers {
		declared := m.kind.Indexes()
		if len(declared) > 0 && !ix.enabled { // writes continue without entries, which the pass adds later
			declared = nil
			ix.retryAfter(sweepEvery)
		}
		m.declare(declared)
		ix.rebuildChanged(m)
		ix.updateEpoch(m)
		ix.commitDue = ix.commitDue || m.unstored
		ix.continuePass(m)
		if p := m.GetPass(); p.GetFailedKey() != "" {
			stuck = new(fmt.Sprintf("%s/%s cannot be indexed or migrated: %s", m.kind.Name(), p.GetFailedKey(), p.GetFailure()))
		}
	}
	ix.stuck.Store(stuck)
}

// StuckPass describes one of this node's grains at which a pass keeps failing. It returns "" if there is none.
func (r *Runtime) StuckPass() string {
	for _, s := range r.shards {
		if text := s.published.Load().indexes.stuck.Load(); text != nil {
			return *text
		}
	}
	return ""
}

// declare replaces the marker's indexes, and starts the pass again if they differ.
func (m *marker) declare(declared []kind.Index) {
	if p := m.GetPass(); p.GetMigratesTo() != "" && p.GetMigratesTo() != m.kind.Versions() {
		m.restart(p.GetReindexes(), "")
	}
	same := len(declared) == len(m.GetIndexes())
	indexes := make([]*storev1.MarkedIndex, len(declared))
	for i, d := range declared {
		at := slices.IndexFunc(m.GetIndexes(), func(old *storev1.MarkedIndex) bool { return record.Marks(old, d) })
		if at >= 0 {
			indexes[i] = m.GetIndexes()[at]
		} else {
			indexes[i] = &storev1.MarkedIndex{Name: d.Name, ValueType: string(d.Type), Version: d.Version}
			same = false
		}
	}
	if !same {
		m.Indexes = indexes
		m.restart(true, m.GetPass().GetMigratesTo())
	}
}

// restart makes the pass begin at the first grain. A step in progress is ignored.
func (m *marker) restart(reindexes bool, migratesTo string) {
	m.Pass = nil
	if reindexes || migratesTo != "" {
		m.Pass = &storev1.Pass{Reindexes: reindexes, MigratesTo: migratesTo}
	}
	m.unstored = true
	m.resumeAt, m.delay = 0, 0
}

// changed reports whether the markers need a commit.
func (ix *indexes) changed() bool { return ix.commitDue }

// encode adds the changed markers to the commit.
func (ix *indexes) encode(f *commit.Buffer) {
	ix.commitDue = false
	for _, m := range ix.markers {
		if m.unstored && ix.lineage == lineageMissing && m.tracks() {
			ix.lineage = lineageCommitting
			f.Records = append(f.Records, storage.Record{Key: []byte{record.TableLineage}, Value: []byte(rand.Text())})
		}
		if m.unstored {
			m.unstored, m.committing = false, true
			value, _ := proto.Marshal(m.Marker) // its strings are valid UTF-8
			f.Records = append(f.Records, storage.Record{Key: record.MarkerKey(m.kind.Name()), Value: value, Delete: len(value) == 0})
			m.encodeSpans(f)
			if m.rebuild == rebuildDue {
				m.rebuild = rebuildCommitting
			}
		}
	}
}

// committed continues the passes whose progress is now durable.
func (ix *indexes) committed() {
	if ix.lineage == lineageCommitting {
		ix.lineage = lineageStored
	}
	for _, m := range ix.markers {
		if m.committing {
			m.committing = false
			m.spans.committed()
			if m.rebuild == rebuildCommitting {
				m.rebuild = rebuildStored
			}
			ix.continuePass(m)
		}
	}
}

// rollback leaves the markers to the next commit. It asks for that commit only after a pause, or a store
// that refuses commits would make the shard spin.
func (ix *indexes) rollback() {
	if ix.lineage == lineageCommitting {
		ix.lineage = lineageMissing
	}
	for _, m := range ix.markers {
		if m.committing {
			m.unstored, m.committing = true, false
			ix.retryAfter(indexRetry)
		}
	}
}

// reset ends the work that waits for the markers.
func (ix *indexes) reset() {
	for _, work := range ix.waiting {
		work()
	}
}

// busy reports whether a pass or the commit of a marker is in progress.
func (ix *indexes) busy() bool {
	return ix.commitDue || slices.ContainsFunc(ix.markers, func(m *marker) bool { return m.stepping })
}

func (ix *indexes) retryAfter(pause time.Duration) {
	ix.retryAt.Store(earlier(ix.retryAt.Load(), ix.shard.now()+pause.Milliseconds()))
}

// retryDue reports whether retry should be called. Any goroutine may call it.
func (ix *indexes) retryDue() bool {
	at := ix.retryAt.Load()
	return at != 0 && at <= ix.shard.clock.seen()
}

// retry repeats whatever has failed or had to wait.
func (ix *indexes) retry() {
	ix.retryAt.Store(0)
	ix.start()
	ix.advance()
}

// Migrate starts to rewrite the states and entries of a kind that have earlier versions, in the shards
// that this node serves. It also recomputes the index entries of every grain, in case an earlier release has
// written without them. It returns the shards in which the migration has been requested; the request is
// durable with their next commit. A migration that is in progress continues. [Runtime.Passes] reports
// the progress.
func (r *Runtime) Migrate(ctx context.Context, name string) (shards []uint32, err error) {
	k, err := r.catalog.Indexer(name)
	if err != nil {
		return nil, err
	}
	began := make([]chan bool, len(r.shards))
	for i, s := range r.shards {
		began[i] = make(chan bool, 1)
		s.box.post(func() { s.indexes.migrate(k, began[i]) })
	}
	for i := range began {
		select {
		case ok := <-began[i]:
			if ok {
				shards = append(shards, uint32(i))
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-r.life.ctx.Done():
			return nil, errStopping
		}
	}
	return shards, r.commitShards(ctx, r.shards...)
}

// migrate starts a migration in this shard, and reports on the channel whether it could.
func (ix *indexes) migrate(k kind.Indexer, began chan<- bool) {
	s := ix.shard
	work := func() {
		at := slices.IndexFunc(ix.markers, func(m *marker) bool { return m.kind == k })
		if at < 0 || !s.ownership.is(serving) {
			began <- false
			return
		}
		if m := ix.markers[at]; m.GetPass().GetMigratesTo() == "" {
			m.restart(m.GetPass().GetReindexes() || len(m.GetIndexes()) > 0, k.Versions())
			s.gate.force()
			ix.advance()
		}
		began <- true
	}
	ix.withMarkers(work)
}

// withMarkers runs work once the markers have been read, or as soon as it is clear that they will not be.
func (ix *indexes) withMarkers(work func()) {
	if ix.markers == nil && ix.shard.ownership.is(serving) {
		ix.waiting = append(ix.waiting, work)
	} else {
		work()
	}
}
