package states

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/payload"
)

const (
	// pebbleFormat is Pebble's on-disk format version. The version is pinned, so that upgrading
	// Pebble does not change the format.
	pebbleFormat = pebble.FormatValueSeparation

	// filterBits is the size of the Bloom filters, for each key.
	filterBits = 10
	// memTableChunks is the largest size of a memtable, measured in tail chunks.
	memTableChunks = 8
	// checkpointBatch is the size of the batches that a checkpoint writes.
	checkpointBatch = 512 << 10
	// archiveSublevels is the number of level-0 sublevels at which an archive is compacted.
	archiveSublevels = 16
)

// Each key in Pebble starts with one of these bytes, or with kindGlobal.
const (
	kindMeta  = 'm'
	kindRow   = 'r' // followed by the shard, big endian
	kindState = 's' // followed by the shard, big endian, and the record's key
)

// metaOpened sorts before every key that a checkpoint writes. Otherwise the table of an opening would overlap
// that of the next checkpoint, and Pebble would compact data that has not changed.
var (
	metaPosition = []byte{kindMeta, 'p'} // value: cluster id, sequence number and note
	metaOpened   = []byte{kindMeta, 'o'} // value: how many times the database has been opened
	metaGarbage  = []byte{kindMeta, 'w'} // value: DB.garbage
)

func appendStateKey(b []byte, shard uint32, key []byte) []byte {
	b = append(b, kindState)
	b = binary.BigEndian.AppendUint32(b, shard)
	return append(b, key...)
}

// ParseKey parses a Pebble key. It returns the shard and reports whether the key is the shard's
// row; if not, the result rest is the key of a record. The result ok is false for keys that are
// neither rows nor records.
func ParseKey(key []byte) (shard uint32, rest []byte, row, ok bool) {
	if len(key) < 5 || (key[0] != kindRow && key[0] != kindState) {
		return 0, nil, false, false
	}
	return binary.BigEndian.Uint32(key[1:]), key[5:], key[0] == kindRow, true
}

func rowKey(shard uint32) []byte {
	return binary.BigEndian.AppendUint32([]byte{kindRow}, shard)
}

func encodePosition(cluster [16]byte, p Position) []byte {
	b := binary.LittleEndian.AppendUint64(cluster[:], p.Seq)
	return append(b, p.Note...)
}

// Open opens the Pebble database.
func (d *DB) Open() error {
	d.catalog = newCatalog(d.fence.SlowFS(d.o.FS), d.o.Dir)
	d.fs = &pebbleFS{
		FS: d.catalog, fence: d.fence, prompt: d.fence.FS(d.o.FS), dir: d.o.Dir, snapshots: d.o.Snapshots,
		failed: d.Fail, spare: d.o.Spare,
		compactions: &compactionGate{started: d.started, stop: d.stop, claim: d.o.Claim},
	}
	d.cache.Cache = pebble.NewCache(d.o.pebbleBytes())
	defer d.cache.Unref() // Pebble takes its own reference
	o := &pebble.Options{
		FS:                 d.fs,
		DisableWAL:         true,
		FormatMajorVersion: pebbleFormat,
		Cache:              d.cache.Cache,
		MaxOpenFiles:       1000,
		// Keep the MANIFEST small, because each snapshot copies that file.
		MaxManifestFileSize: 4 << 20,
		MemTableSize:        uint64(d.o.memTableBytes()),
		// Writes must never stall inside Pebble, because such a wait cannot be canceled. A
		// checkpoint fills only a few memtables, and the checkpointer does its own waiting
		// whenever level 0 has too many sublevels.
		MemTableStopWritesThreshold: 1 << 10,
		L0StopWritesThreshold:       1 << 20,
		L0CompactionThreshold:       4,
		LBaseMaxBytes:               d.o.baseBytes(),
		Logger:                      &pebbleLogger{d: d},
		EventListener: &pebble.EventListener{
			BackgroundError: d.backgroundError,
			CompactionEnd: func(pebble.CompactionInfo) {
				d.tablesChanged.Store(true)
				wake.Signal(d.compacted)
			},
			FlushEnd:         d.flushEnded,
			TableStatsLoaded: func(pebble.TableStatsInfo) { d.tablesChanged.Store(true) },
			DataCorruption:   d.dataCorruption,
		},
	}
	o.CompactionConcurrencyRange = func() (lower, upper int) { return 1, max(1, int(d.backlog.compactions.Load())) }
	o.Experimental.L0CompactionConcurrency = sublevelsPerCompaction
	if d.o.Archive {
		o.L0CompactionThreshold, o.Experimental.ReadSamplingMultiplier = 2*archiveSublevels, -1 // Pebble compacts at half the threshold
		o.Experimental.TombstoneDenseCompactionThreshold = -1
	}
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBits)
	}
	separateBlocks(o)
	if err := removeUnneeded(o.FS, d.o.Dir); err != nil {
		return err
	}
	// The default scheduler leaks a goroutine if Open fails. The scheduler used here has no
	// goroutine. Pebble consults it whenever a flush or compaction ends, or new statistics show deleted data.
	o.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	var err error
	d.pebble, err = isolated(func() (*pebble.DB, error) { return pebble.Open(d.o.Dir, o) })
	if err == nil {
		d.home = d.identify()
		err = d.catalog.opened()
	}
	return errors.Join(asCorrupt(err), d.Failure())
}

// damaged reports whether an error from pebble.Open means that files are modified, missing or
// truncated. Pebble marks only modified files as corrupt, and has no sentinel for a table of the
// wrong size [source: open.go, checkConsistency].
func damaged(err error) bool {
	return pebble.IsCorruptionError(err) || files.IsNotExist(err) || errors.Is(err, pebble.ErrDBNotPristine) ||
		strings.Contains(err.Error(), "object size mismatch")
}

// removeUnneeded deletes Pebble's own write-ahead logs, which are empty. If the logs remained, Open
// would start a flush for each log and wait indefinitely for that flush to succeed [source:
// open.go]. It also deletes the OPTIONS, which Open writes again, so that their damage cannot prevent a start.
func removeUnneeded(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil && !files.IsNotExist(err) {
		return fmt.Errorf("list %s: %w", dir, files.Unreadable(err))
	}
	for _, name := range names {
		if unneeded(name) {
			if err := fs.Remove(fs.PathJoin(dir, name)); err != nil && !files.IsNotExist(err) {
				return fmt.Errorf("remove %s: %w", name, err)
			}
		}
	}
	return nil
}

func unneeded(name string) bool {
	return strings.HasSuffix(name, ".log") || strings.HasPrefix(name, "OPTIONS-")
}

// isolated runs f in a separate goroutine, so that a panic or a Goexit (see pebbleLogger) becomes
// an error instead of ending the caller.
func isolated[T any](f func() (T, error)) (result T, err error) {
	done := make(chan struct{})
	err = errors.New("storage: fatal error in pebble")
	go func() {
		defer close(done)
		defer func() {
			r := recover()
			if cause, ok := r.(error); ok {
				err = fmt.Errorf("storage: fatal error in pebble: %w", cause)
			} else if r != nil {
				err = fmt.Errorf("storage: fatal error in pebble: %v", r)
			}
		}()
		result, err = f()
	}()
	<-done
	return result, err
}

// Load returns the position of the database and reads the shards' rows into rows.
func (d *DB) Load(rows []payload.Row) (p Position, err error) {
	value, closer, err := d.pebble.Get(metaPosition)
	if errors.Is(err, pebble.ErrNotFound) {
		return p, nil
	}
	if err != nil {
		return p, fmt.Errorf("read state database position: %w", asCorrupt(err))
	}
	defer func() { err = errors.Join(err, closer.Close()) }()
	cluster, p, ok := ParsePosition(metaPosition, value)
	if !ok || cluster != d.o.Cluster {
		return p, files.Corrupt(d.o.Dir, 0, "the state database belongs to cluster %x, but the directory belongs to %x", value[:min(16, len(value))], d.o.Cluster)
	}
	return p, errors.Join(asCorrupt(d.loadGarbage()), asCorrupt(d.loadRows(rows)))
}

func (d *DB) loadRows(rows []payload.Row) (err error) {
	it, err := d.pebble.NewIter(&pebble.IterOptions{LowerBound: []byte{kindRow}, UpperBound: []byte{kindRow + 1}})
	if err != nil {
		return fmt.Errorf("read shard rows: %w", err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		r, ok := payload.DecodeRow(it.Value())
		key := it.Key()
		if !ok || len(key) != 5 || binary.BigEndian.Uint32(key[1:]) >= uint32(len(rows)) {
			return files.Corrupt(d.o.Dir, 0, "bad row %x", key)
		}
		rows[binary.BigEndian.Uint32(key[1:])] = r
	}
	return it.Error()
}

// Pin makes Pebble write and sync a new MANIFEST, and from then on allows Pebble to delete files.
// After a failed sync, the MANIFEST that Pebble read may exist only in the page cache. The caller
// must therefore call Pin before deleting the part of the store's log that the database includes.
//
// Pin also counts the opening, and adopts, deletes and adds global indexes.
func (d *DB) Pin() error {
	batch := d.pebble.NewBatch()
	defer batch.Close()
	value, err := d.meta(metaOpened)
	if err == nil {
		err = d.inheritIndexes(batch, value)
	}
	if err == nil {
		err = d.addIndexes(batch)
	}
	if err != nil {
		return fmt.Errorf("read states: %w", asCorrupt(err))
	}
	var opened uint64
	if len(value) == 8 {
		opened = binary.LittleEndian.Uint64(value)
	}
	count := binary.LittleEndian.AppendUint64(nil, opened+1)
	if err := errors.Join(batch.Set(metaOpened, count, nil), batch.Set(metaMaintained, count, nil), batch.Commit(pebble.NoSync)); err != nil {
		return fmt.Errorf("write states: %w", err)
	}
	if err := d.flush(); err != nil {
		return err
	}
	d.fs.release()
	return nil
}

// flush makes everything written to Pebble durable. The method may be used only on a DB whose
// checkpointer is not running.
func (d *DB) flush() error {
	flushed, err := d.pebble.AsyncFlush()
	if err != nil {
		return fmt.Errorf("flush states: %w", err)
	}
	select {
	case <-flushed:
		return d.Failure()
	case <-d.backgroundFailed:
		return fmt.Errorf("flush states: %w", d.lastCheckpointError())
	case <-d.stop:
		return fmt.Errorf("flush states: %w", d.Failure())
	}
}

// pebbleLogger logs Pebble's messages at the Debug level and prevents Pebble from ending the
// process.
type pebbleLogger struct{ d *DB }

func (l *pebbleLogger) Infof(format string, args ...any) { l.debug(format, args) }

func (l *pebbleLogger) Errorf(format string, args ...any) { l.debug(format, args) }

func (l *pebbleLogger) debug(format string, args []any) {
	if log := l.d.o.Logger; log.Enabled(context.Background(), slog.LevelDebug) {
		log.Debug("pebble", slog.String("line", fmt.Sprintf(format, args...)))
	}
}

// Fatalf ends the DB. Pebble calls Fatalf only if an internal consistency check fails, because
// pebbleFS hides file errors from Pebble. Pebble does not expect Fatalf to return, so the calling
// goroutine exits. Any lock that Pebble does not release with defer stays locked, so Pebble's
// Close may block forever. In that case the memory and goroutines of that Pebble instance are
// leaked.
func (l *pebbleLogger) Fatalf(format string, args ...any) {
	l.d.Fail(fmt.Errorf("pebble: "+format, args...))
	runtime.Goexit()
}
