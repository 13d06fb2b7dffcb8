package states

import (
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/payload"
)

// Options configure a DB.
type Options struct {
	FS  vfs.FS
	Dir string
	// Snapshots is the directory in which snapshots are created, if any. Files in that directory
	// are not synced.
	Snapshots string
	// Cluster is the id of the store that the database belongs to.
	Cluster [16]byte
	// CacheBytes is the size of Pebble's block cache.
	CacheBytes int64
	// Filters, if not nil, lets that cache grow.
	Filters *storage.Filters
	// TailBytes is the size at which the store freezes a tail, or zero. If TailBytes is below
	// ChunkSize, tails and Pebble's memtables allocate less memory at a time.
	TailBytes int64
	// ReadCacheBytes is the size of the cache of keys, and the least size of the cache of rows. It should not exceed the size of a full tail:
	// a checkpoint drops both caches, and their memory is the memory that the tails need during the checkpoint.
	ReadCacheBytes int64
	// Orders has prefixes whose keys the database must also list in a global index. None may begin with another, or with the
	// prefix of an earlier opening, and none may be empty or begin with 0xff.
	Orders [][]byte
	// Archive is set for a database that is only scanned and backed up. It is compacted rarely, because
	// a backup has to copy every table that a compaction writes.
	Archive bool
	Logger  *slog.Logger

	// Spare is called before Pebble creates a table. Spare returns an error while the disk is
	// nearly full, so that the remaining space is saved for Pebble's MANIFEST and the log.
	Spare func() error
	// Claim, if not nil, is like Spare, but is called before a compaction adds n bytes to a table.
	Claim func(n int64) error
	// Room, if not nil, returns the number of bytes that can be written before the store refuses commits, or NaN.
	Room func() float64
	// Failed is called with the error that ended the DB. Failed may be called from any goroutine,
	// even while Pebble holds its locks.
	Failed func(error)
	// Damaged, if not nil, is called whenever a read or a compaction fails because of damage. Like
	// Failed, Damaged may be called under Pebble's locks.
	Damaged func(error)
	// Found, if not nil, is signaled whenever damage is found, also by a check; see DB.Damage.
	Found chan<- struct{}
	// Parts are the store's own files, which are checked together with the database.
	Parts []Part
	// OldLog, if not nil, has further files of the store.
	OldLog OldLog
	// Flushed is called when a frozen tail has become durable, with the duration of the
	// checkpoint.
	Flushed func(f *Frozen, took time.Duration)
	// Checkpoint, if not nil, is signaled when the store should freeze the active tail although that tail is not
	// full. The store may ignore a signal, which is then repeated.
	Checkpoint chan<- struct{}

	// Begun and Written are nil except in tests. A checkpoint calls Begun first, and Written before
	// it flushes.
	Written func()
	Begun   func(f *Frozen)
}

// chunkBytes returns the number of bytes that a tail allocates at a time.
func (o *Options) chunkBytes() int {
	if o.TailBytes == 0 {
		return ChunkSize
	}
	return int(min(max(o.TailBytes, minChunkSize), ChunkSize))
}

// DB is one opening of the state database. A failure ends the DB and raises its fence. The fence
// stops the failed DB from modifying files, so that a new DB can safely open the same directory.
type DB struct {
	o      Options
	fence  *files.Fence
	fs     *pebbleFS
	pebble *pebble.DB
	tails  atomic.Pointer[tails]
	// base takes the place of pebble in the result of isolate, and is nil otherwise.
	base *pebble.Iterator
	// complete has the global indexes that base can read. It may be nil.
	complete *completeIndexes
	// waits and global are shared with the results of isolate.
	waits  *waitHistory
	global *globalIndexes
	// snapshot is the pending request for the checkpointer to take a snapshot, or nil.
	snapshot atomic.Pointer[snapshotRequest]

	backlog backlog

	views      atomic.Int32 // the number of open Views
	compacting atomic.Int32 // the number of running calls of Compact

	// upkeep counts the goroutines that deal with deleted data and global indexes, and the scrubber.
	upkeep sync.WaitGroup
	gaps   *gapReports
	// reclaim buffers the estimate of garbage for which a search should start. It is empty unless reclaiming is set.
	reclaim chan int64
	// tablesChanged is set if the next two fields are out of date.
	tablesChanged atomic.Bool
	tableBytes    atomic.Int64
	// largeFilters is set if the tables' Bloom filters do not fit into the cache.
	largeFilters atomic.Bool
	cache        blockCache // guarded by writing

	catalog *catalog
	home    os.FileInfo // the result of identify when the DB was opened
	// found buffers the signal that there is new damage for the scrubber to remember.
	found chan struct{}

	// kick wakes the checkpointer. The channel checkpointed is closed when the checkpointer exits.
	kick         chan struct{}
	checkpointed chan struct{}
	// writing is a lock that is acquired by sending a value. After Start, it must be held to write to Pebble. It
	// also guards the next three fields.
	writing    chan struct{}
	garbage    int64 // an estimate of the bytes that were deleted from Pebble since the last search
	reclaiming bool  // a search for garbage has been requested, and has not ended
	bridges    int   // the number of range deletions in the memtable
	// started is closed when Pebble may begin to compact; see compactionGate.
	started chan struct{}
	// stop is closed when the DB fails or is halted.
	stop chan struct{}
	// backgroundFailed and compacted each buffer one signal from Pebble.
	backgroundFailed chan struct{}
	compacted        chan struct{}

	mu struct {
		sync.Mutex
		stopped bool
		err     error // why the DB failed
		behind  error // the latest background error since the last successful checkpoint
		room    chan struct{}
		// users counts the readers that keep the DB open. The callback idle, if not nil, is called
		// when the count drops to zero.
		users int
		idle  func()
		// damage has the known damage by the number of its table, or allParts.
		damage  map[uint64]error
		flushed []uint64 // see takeFlushed
	}
}

// tails holds the changes that are not in Pebble yet. Readers check the active tail, then the
// frozen tail, then Pebble.
type tails struct {
	active *Tail
	// frozen is nil if no checkpoint is in progress.
	frozen *Frozen
	// keys and rows are nil during a checkpoint. Only an iterator that was opened while these tails were current may fill them.
	keys *keyCache
	rows *rowCache
	// limit is the first ref of the active tail that a reader must ignore, or noLimit.
	limit uint64
}

// Frozen is a tail that is being written into Pebble.
type Frozen struct {
	*Tail

	// Rows are the shards' rows at the time the tail was frozen.
	Rows []payload.Row
	// Position is the position of the tail's last change.
	Position Position
	// Log is the number of the first journal file that is still needed after the tail is in
	// Pebble.
	Log uint64

	since time.Time // when the tail was frozen
}

// Position identifies the point in a store's log up to which a state database is current.
type Position struct {
	// Seq is the sequence number of the last change.
	Seq uint64
	// Note is opaque data that the store saves with the position.
	Note []byte
}

// New returns a DB that is not open yet. The caller must call Close, even if Open fails.
func New(o Options) *DB {
	d := &DB{
		o: o, fence: files.NewFence(), started: make(chan struct{}), waits: new(waitHistory),
		kick: make(chan struct{}, 1), checkpointed: make(chan struct{}), writing: make(chan struct{}, 1),
		stop: make(chan struct{}), backgroundFailed: make(chan struct{}, 1), compacted: make(chan struct{}, 1),
		gaps: &gapReports{slowed: make(chan struct{}, 1)}, reclaim: make(chan int64, 1), found: make(chan struct{}, 1),
	}
	d.global = &globalIndexes{restarted: make(chan struct{}, 1)}
	d.global.publish()
	d.mu.room = make(chan struct{})
	d.mu.damage = make(map[uint64]error)
	return d
}

// Start makes t the active tail and starts the checkpointer.
func (d *DB) Start(t *Tail) {
	t.chunkBytes = d.o.chunkBytes()
	d.tails.Store(&tails{active: t, keys: newKeyCache(&d.o), rows: newRowCache(&d.o)})
	close(d.started)
	go d.checkpointer()
	d.startUpkeep()
}

// Resume is like Start, but takes over the tails of a failed DB. Pebble contains none of the
// changes in those tails, except possibly some changes from the frozen tail. There must be no
// concurrent writes to the failed DB.
func (d *DB) Resume(old *DB) {
	<-old.checkpointed
	d.tails.Store(old.tails.Load())
	close(d.started)
	wake.Signal(d.kick)
	go d.checkpointer()
	d.startUpkeep()
}

// Active returns the tail that receives changes.
func (d *DB) Active() *Tail { return d.tails.Load().active }

// Tails returns the tails that have the changes since the last checkpoint, oldest first.
func (d *DB) Tails() []*Tail {
	t := d.tails.Load()
	if t.frozen == nil {
		return []*Tail{t.active}
	}
	return []*Tail{t.frozen.Tail, t.active}
}

// Frozen reports whether a checkpoint is in progress.
func (d *DB) Frozen() bool { return d.tails.Load().frozen != nil }

// Freeze hands the active tail to the checkpointer and starts a new active tail. There must be no
// frozen tail yet.
func (d *DB) Freeze(rows []payload.Row, position Position, log uint64) {
	f := &Frozen{Tail: d.Active(), Rows: rows, Position: position, Log: log, since: time.Now()}
	next := NewTail(len(rows))
	next.chunkBytes = f.chunkBytes
	d.tails.Store(&tails{active: next, frozen: f})
	wake.Signal(d.kick)
}

// Room returns a channel that is closed when a checkpoint finishes or starts to fail. Room also
// returns the latest error of the checkpoint in progress.
func (d *DB) Room() (<-chan struct{}, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.room, d.mu.behind
}

// Fence returns the fence that guards all file operations of this opening of the store.
func (d *DB) Fence() *files.Fence { return d.fence }

// Stopped returns a channel that is closed when the DB has ended.
func (d *DB) Stopped() <-chan struct{} { return d.stop }

// Fail ends the DB because of err and calls Options.Failed.
func (d *DB) Fail(err error) {
	d.End(err)
	d.o.Failed(err)
}

// End raises the fence and stops the checkpointer.
func (d *DB) End(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.stopped {
		return
	}
	d.mu.stopped, d.mu.err = true, err
	d.fence.Raise()
	close(d.stop)
}

// Halt stops the checkpointer without raising the fence, so that Pebble can close cleanly.
func (d *DB) Halt() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.stopped {
		d.mu.stopped = true
		close(d.stop)
	}
}

// Failure returns the error that ended the DB, or nil if the DB is running or was halted.
func (d *DB) Failure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.err
}

// Acquire keeps the DB open for a reader, until Release. Acquire returns false after Retire.
func (d *DB) Acquire() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.idle != nil {
		return false
	}
	d.mu.users++
	return true
}

// Release undoes one Acquire.
func (d *DB) Release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.users--
	if d.mu.users == 0 && d.mu.idle != nil {
		go d.mu.idle()
	}
}

// Retire arranges for the callback to run in a new goroutine once the last reader has released the
// DB.
func (d *DB) Retire(idle func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.idle = idle
	if d.mu.users == 0 {
		go idle()
	}
}

// Close closes Pebble. Close must be called after End or Halt, when the DB is no longer in use.
// Close returns when Pebble has closed or has failed fatally.
func (d *DB) Close() error {
	if d.tails.Load() != nil { // the checkpointer was started
		<-d.checkpointed
	}
	d.upkeep.Wait()
	if d.pebble == nil {
		return nil
	}
	_, err := isolated(func() (struct{}, error) { return struct{}{}, d.pebble.Close() })
	return err
}

// causeOf returns err as a log attribute. The attribute holds only the message, because Pebble's
// errors would otherwise print their stack traces.
func causeOf(err error) slog.Attr { return slog.String("err", err.Error()) }

// ErrBehind means that checkpoints are failing.
var ErrBehind = errors.New("storage: checkpoints are failing")
