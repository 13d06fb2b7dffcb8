package embedded

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/observe/invariants"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// A generation is a period during which the journal and the state database are open.
// A failed write ends the generation, and recovery opens the next generation. The fence stops an
// ended generation from modifying files.
type generation struct {
	*states.DB

	s         *Store
	directory *journal.Directory
	// The remaining fields are guarded by Store.write.
	//
	// Invariant: the journal's current file has exactly the frames of the active tail. A checkpoint of
	// the frozen tail can therefore delete all earlier files.
	journal    *journal.Journal
	frozenFile journalFile // the file of the last tail that was frozen
	// The active tail has the changes after the frame numbered base, up to the one before next. The frozen tail
	// has those after frozenBase.
	frozenBase, base, next uint64
	nextFreeze             time.Time
	freezeErr              error
	retired                bool
}

// freezeRetry is the delay before retrying after a journal file could not be created.
const freezeRetry = 100 * time.Millisecond

func newGeneration(s *Store) *generation {
	g := &generation{s: s}
	fs := s.o.FS
	o := states.Options{
		FS: fs, Dir: fs.PathJoin(s.o.Dir, statesDir), Snapshots: fs.PathJoin(s.o.Dir, SnapshotDir),
		Cluster: s.info.ClusterID, CacheBytes: s.o.CacheBytes, ReadCacheBytes: s.o.TailBytes,
		Filters: s.o.Filters, Orders: s.o.Orders, Archive: s.o.mirror, Logger: s.o.Logger,
		Spare:  func() error { return s.space.Borrow(0, files.ForTables) },
		Claim:  func(n int64) error { return s.space.Borrow(n, files.ForTables) },
		Room:   s.space.Room,
		Failed: func(err error) { s.failed(g, err) },
		Flushed: func(f *states.Frozen, took time.Duration) {
			g.releaseFlushed(f.Log)
			s.metrics.checkpoint.Update(took.Seconds())
		},
		Parts:      g.parts(),
		Checkpoint: s.early,
		TailBytes:  s.o.TailBytes,
		Written:    s.o.hooks.written,
	}
	if s.o.hooks.dropBeforeFlush {
		o.Begun = func(f *states.Frozen) {
			g.directory.Drop(f.Log)
			_ = atomicfile.SyncDir(fs, g.directory.Dir)
		}
	}
	g.DB = states.New(o)
	fs = g.Fence().FS(fs)
	g.directory = &journal.Directory{FS: fs, Dir: fs.PathJoin(s.o.Dir, journalDir), Cluster: s.info.ClusterID, Hooks: s.o.hooks.journal()}
	return g
}

// openGeneration opens the directory and replays the journal. It writes the changes that Pebble
// lacks to a new journal file, and syncs that file before returning. The shard rows found in the
// directory replace Store.rows. If the journal is damaged, the memory of the previous generation,
// which is nil at the start, takes its place. Store.write must be held.
func (s *Store) openGeneration(previous *generation) (g *generation, err error) {
	s.space.DropBallast()
	g = newGeneration(s)
	defer func() {
		if err != nil {
			g.End(err)
			s.retire(g)
		}
	}()
	if err := g.Open(); err != nil {
		return g, fmt.Errorf("open %s: %w", s.o.FS.PathJoin(s.o.Dir, statesDir), err)
	}
	rows := make([]payload.Row, s.info.Shards)
	position, err := g.Load(rows)
	if err != nil {
		return g, err
	}
	old := []*states.Tail{states.NewTail(len(rows))}
	r := replayer{directory: g.directory, position: position.Seq, tail: old[0], rows: rows}
	found, err := r.run()
	if errors.Is(err, ErrCorrupt) && previous != nil {
		if tails := previous.tailsAfter(position.Seq); tails != nil {
			s.o.Logger.Warn("replacing a damaged journal from memory", causeOf(err), problem.DamageRepaired.Recent())
			old, rows = tails, slices.Clone(s.rows)
			found, err = previous.end()
		}
	}
	if err != nil {
		return g, err
	}
	if err := g.Pin(); err != nil {
		return g, err
	}
	if s.o.KeepLog { // the rewritten file may need the space of the kept files
		g.release(found.first)
	}
	active, err := g.rewrite(old, rows, position.Seq, &found)
	if err != nil {
		return g, err
	}
	s.rows = rows
	g.base, g.next = position.Seq, g.journal.Next()
	g.Start(active)
	return g, nil
}

// tailsAfter returns the tails of an ended generation if they have all changes after a position, and otherwise nil.
func (g *generation) tailsAfter(position uint64) []*states.Tail {
	tails, base := g.Tails(), g.base
	if len(tails) > 1 {
		base = g.frozenBase
	}
	if position < base || position >= g.next {
		return nil
	}
	return tails
}

// end returns what a replay of an ended generation's acknowledged frames would find.
func (g *generation) end() (replayed, error) {
	found := replayed{next: g.next}
	last, err := g.directory.LastNumber() // a failed rotation or recovery may have added files
	found.last.Number = max(last, g.journal.Number())
	return found, err
}

// rewrite writes the rows and the latest value of each key in each old tail to a new journal file,
// makes the file durable, and deletes the older files. It returns the tail that corresponds to the
// new file.
func (g *generation) rewrite(old []*states.Tail, rows []payload.Row, position uint64, found *replayed) (_ *states.Tail, err error) {
	s := g.s
	if s.o.hooks.keepOldTail {
		g.journal, err = g.directory.Resume(found.last, found.next, found.end, s.o.GrowBytes)
		return old[0], err
	}
	h := journal.Header{Rewritten: true, Number: found.last.Number + 1, First: found.next, Base: position}
	if g.journal, err = g.directory.Begin(h, s.o.GrowBytes); err != nil {
		return nil, err
	}
	w := &rewriter{journal: g.journal, tail: states.NewTail(len(rows)), rows: rows}
	if err := w.all(old); err != nil {
		return nil, err
	}
	if err := g.journal.Publish(); err != nil {
		return nil, err
	}
	// A file that cannot be deleted is harmless: the rewritten file replaces all older files, so
	// they are never read again. The next generation retries the deletion.
	g.directory.DropSpare()
	g.release(h.Number)
	return w.tail, nil
}

// rewriter copies a replayed tail into a new file and a new tail.
type rewriter struct {
	journal *journal.Journal
	tail    *states.Tail
	rows    []payload.Row
	items   []states.Item
}

func (w *rewriter) all(old []*states.Tail) error {
	buf := w.begin(len(w.rows)*payload.RowEntrySize + 1)
	for shard := range w.rows {
		if w.rows[shard].Epoch != 0 {
			buf = payload.AppendRowEntry(buf, uint32(shard), &w.rows[shard])
		}
	}
	if err := w.finish(buf); err != nil {
		return err
	}
	for _, tail := range old {
		if err := w.records(tail); err != nil {
			return err
		}
	}
	return w.finish(append(w.begin(1), payload.End))
}

func (w *rewriter) records(old *states.Tail) error {
	for shard := range w.rows {
		w.items = old.Collect(w.items[:0], uint32(shard))
		for rest := w.items; len(rest) > 0; {
			n, size := 0, payload.BatchHeaderSize
			for n < len(rest) && (n == 0 || size < states.ChunkSize/2) {
				size += len(rest[n].Key) + len(rest[n].Value) + payload.RecordOverhead
				n++
			}
			if err := w.batch(uint32(shard), rest[:n], size); err != nil {
				return err
			}
			rest = rest[n:]
		}
	}
	return nil
}

func (w *rewriter) batch(shard uint32, items []states.Item, size int) error {
	r := &w.rows[shard]
	buf := payload.AppendBatchHeader(w.begin(size), shard, r.Epoch, r.Time, len(items))
	for _, it := range items {
		buf = payload.AppendRecord(buf, it.Key, it.Value, it.Deleted)
	}
	return w.finish(buf)
}

func (w *rewriter) begin(n int) []byte {
	return w.tail.Room(journal.HeaderSize + n)[:journal.HeaderSize]
}

func (w *rewriter) finish(frame []byte) error {
	if err := w.journal.Write(frame); err != nil {
		return err
	}
	ref := w.tail.Accept(len(frame))
	_, err := w.tail.Apply(w.rows, frame[journal.HeaderSize:], ref+journal.HeaderSize)
	return err
}

// closeFiles closes the journal and the state database, which must no longer be in use. closeFiles
// returns when Pebble has closed or has failed fatally.
func (g *generation) closeFiles() error {
	err := g.Close()
	if g.journal != nil {
		err = errors.Join(g.journal.Close(), err)
	}
	return err
}

// freeze hands the active tail to the checkpointer and starts a new tail with a new journal file.
// After a failure, freeze keeps returning the same error until freezeRetry has elapsed, and only
// then tries again. Store.write must be held, and there must be no frozen tail.
func (g *generation) freeze() error {
	if invariants.Enabled && g.Frozen() {
		invariants.Fail("embedded: a second tail is frozen")
	}
	if time.Now().Before(g.nextFreeze) {
		return g.freezeErr
	}
	file := journalFile{g.journal.File(), g.journal.Next()}
	if err := g.journal.Rotate(); err != nil {
		g.nextFreeze, g.freezeErr = time.Now().Add(freezeRetry), err
		g.ReportCheckpointError(err)
		if errors.Is(err, journal.ErrHalfRotated) {
			g.Fail(err)
		}
		return err
	}
	g.frozenFile = file
	g.frozenBase, g.base = g.base, file.next-1
	g.Freeze(slices.Clone(g.s.rows), states.Position{Seq: file.next - 1}, g.journal.Number())
	return nil
}
