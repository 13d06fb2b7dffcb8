package lock

import (
	"container/heap"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
)

// lockLog is the undo log of a turn. It holds the previous values of the lock's core and of the
// entries that the turn changed, so the log's size does not depend on the length of the queue. A
// shard reuses one log for all its locks, so the log takes no memory per lock.
type lockLog struct {
	core    lockCore
	entries []savedEntry
}

type savedEntry struct {
	at     *lockEntry
	before lockEntry
}

// maxReusedLog is the largest log, in entries, whose memory is reused for the next turn.
const maxReusedLog = 1024

// Begin implements kind.Undoer.
func (l *lock) Begin(log kind.State) {
	keeper, ok := log.(*lock)
	if !ok {
		return
	}
	if keeper.log == nil {
		keeper.log = &lockLog{}
	}
	l.log = keeper.log
	l.log.core = l.lockCore
	if cap(l.log.entries) > maxReusedLog {
		l.log.entries = nil
	}
	clear(l.log.entries)
	l.log.entries = l.log.entries[:0]
}

// touch saves an entry in the undo log. It must be called before the entry is changed.
func (l *lock) touch(e *lockEntry) {
	if l.log != nil {
		l.log.entries = append(l.log.entries, savedEntry{e, *e})
	}
}

// Undo implements kind.Undoer. A node that has too many parked calls undoes each further one, so the cost must not
// depend on the length of the queue.
func (l *lock) Undo() {
	if l.log == nil || (len(l.log.entries) == 0 && l.lockCore == l.log.core) {
		return
	}
	if l.lookup == nil || l.log.core.holders.n+l.log.core.queue.n <= maxUnindexed {
		l.restore()
		l.rebuild()
		return
	}
	for _, saved := range l.log.entries {
		if e := saved.at; l.deadlines.has(e) {
			heap.Remove(&l.deadlines, int(e.heapIndex))
			l.lookup.remove(e)
		}
	}
	l.restore()
	for _, saved := range l.log.entries {
		if e := saved.at; e.owner != "" && !l.deadlines.has(e) { // a new entry had no owner
			heap.Push(&l.deadlines, e)
			l.lookup.add(e)
		}
	}
}

// restore reverts the core and the entries, but not the heap or the index.
func (l *lock) restore() {
	for _, saved := range slices.Backward(l.log.entries) {
		*saved.at = saved.before
	}
	l.lockCore, l.spare = l.log.core, nil
}

// rebuild rebuilds the heap and the index from the lists.
func (l *lock) rebuild() {
	clear(l.deadlines)
	l.deadlines = l.deadlines[:0]
	for _, list := range [...]*entryList{&l.holders, &l.queue} {
		for e := list.first; e != nil; e = e.next {
			l.deadlines.Push(e)
		}
	}
	heap.Init(&l.deadlines)
	l.lookup = nil
	if l.holders.n+l.queue.n > maxUnindexed {
		l.index()
	}
}

// Assign implements kind.State. It does nothing, because the shard rolls back a lock with Undo.
func (l *lock) Assign(kind.State) {}

// Field numbers of quern.store.v1.LockState, LockHolderState and LockWaiterState. The codec is
// written by hand for speed, because a queue can be long. A test compares the codec with the
// generated code.
const (
	lockPermits = protowire.Number(1)
	lockHolders = protowire.Number(2)
	lockQueue   = protowire.Number(3)
	lockDue     = protowire.Number(4)

	entryOwner = protowire.Number(1)
	entryTTL   = protowire.Number(2)
	entryRun   = protowire.Number(7)

	holderToken       = protowire.Number(3)
	holderShared      = protowire.Number(4)
	holderUnconfirmed = protowire.Number(5)
	holderSince       = protowire.Number(6)
	holderRepeats     = protowire.Number(8)
	waiterShared      = protowire.Number(3)
)

const (
	// entryBytes is the approximate encoded size of an entry without its owner's name.
	entryBytes = 12
	lockBytes  = 16
	// fragmentBytes is the approximate cost of a fragment without its entries, or of its deletion.
	fragmentBytes = 32
)

// Size implements kind.Sizer.
func (l *lock) Size() int {
	size := l.bytes + lockBytes
	if y := l.layout; y != nil {
		size += len(y.dirty)*fragmentBytes - y.unchanged
	}
	return size
}

// Append implements kind.State.
func (l *lock) Append(b []byte) ([]byte, error) {
	return l.appendRecord(b, l.holders.first, l.queue.first), nil
}

// appendRecord appends a record with the lists that begin at the given entries, which may be nil.
func (l *lock) appendRecord(b []byte, holders, queue *lockEntry) []byte {
	if !l.Pinned() {
		return b
	}
	b = kind.AppendUint(b, lockPermits, uint64(l.permits))
	for e := holders; e != nil; e = e.next {
		b = e.appendTo(b)
	}
	for e := queue; e != nil; e = e.next {
		b = e.appendTo(b)
	}
	return kind.AppendUint(b, lockDue, uint64(l.armed))
}

// recordSize returns the size of the entry's encoded message. Each field tag in that message takes
// one byte.
func (e *lockEntry) recordSize() int {
	n := 1 + protowire.SizeBytes(len(e.owner)) + 1 + protowire.SizeVarint(uint64(e.stored))
	if e.handlerRun != 0 {
		n += 1 + protowire.SizeVarint(e.handlerRun)
	}
	if e.repeats != 0 {
		n += 1 + protowire.SizeVarint(e.repeats)
	}
	if e.shared {
		n += 2
	}
	if e.state != queued {
		n += 1 + protowire.SizeVarint(e.token)
	}
	if e.state == granted {
		n += 2
	}
	if e.since != 0 {
		n += 1 + protowire.SizeVarint(uint64(e.since))
	}
	return n
}

// appendTo appends the entry as a field of the lock's record.
func (e *lockEntry) appendTo(b []byte) []byte {
	list := lockHolders
	if e.state == queued {
		list = lockQueue
	}
	b = protowire.AppendTag(b, list, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(e.recordSize()))
	b = protowire.AppendTag(b, entryOwner, protowire.BytesType)
	b = protowire.AppendString(b, e.owner)
	b = kind.AppendUint(b, entryTTL, uint64(e.stored))
	if e.state == queued {
		b = appendBool(b, waiterShared, e.shared)
	} else {
		b = kind.AppendUint(b, holderToken, e.token)
		b = appendBool(b, holderShared, e.shared)
		b = appendBool(b, holderUnconfirmed, e.state == granted)
		b = kind.AppendUint(b, holderSince, uint64(e.since))
	}
	b = kind.AppendUint(b, entryRun, e.handlerRun)
	return kind.AppendUint(b, holderRepeats, e.repeats)
}

func appendBool(b []byte, field protowire.Number, v bool) []byte {
	return kind.AppendUint(b, field, protowire.EncodeBool(v))
}

var errLockRecord = errors.New("grains: malformed lock record")

// Decode implements kind.State. It skips fields that a later release has added.
func (l *lock) Decode(record []byte) error {
	next := lock{layout: l.layout} // an import may precede the commit that deletes the last fragments
	if !next.decodeFields(record, nil) {
		return errLockRecord
	}
	return l.become(&next)
}

// become replaces the lock with one that has been decoded, if that is valid.
func (l *lock) become(next *lock) error {
	if !next.valid() {
		return errLockRecord
	}
	next.reloaded = next.Pinned()
	next.log, next.maxInline = l.log, l.maxInline
	*l = *next
	l.rebuild()
	return nil
}

// decodeFields adds the fields of a record to the lock. The chunk is nil unless the record is a fragment.
func (l *lock) decodeFields(record []byte, c *chunk) bool {
	return kind.EachField(record, func(field protowire.Number, v uint64, b []byte) bool {
		switch {
		case field == lockPermits && b == nil && v <= grains.MaxLockHolders:
			l.permits = uint32(v)
		case field == lockDue && b == nil:
			l.armed = int64(v)
		case field == lockHolders && b != nil:
			return l.decodeEntry(&l.holders, b, c)
		case field == lockQueue && b != nil:
			return l.decodeEntry(&l.queue, b, c)
		default:
			return field > lockDue
		}
		return true
	})
}

func (l *lock) decodeEntry(to *entryList, record []byte, c *chunk) bool {
	e := lockEntry{chunk: c}
	holder := to == &l.holders
	if holder {
		e.state = held
	}
	ok := kind.EachField(record, func(field protowire.Number, v uint64, b []byte) bool {
		switch {
		case field == entryOwner && b != nil:
			e.owner = string(b)
		case field == entryTTL && b == nil:
			e.ttl, e.stored = int64(v), int64(v)
		case field == entryRun && b == nil:
			e.handlerRun = v
		case !holder && field == waiterShared && b == nil, holder && field == holderShared && b == nil:
			e.shared = v != 0
		case holder && field == holderToken && b == nil:
			e.token = v
		case holder && field == holderUnconfirmed && b == nil:
			e.state = held
			if v != 0 {
				e.state = granted
			}
		case holder && field == holderSince && b == nil:
			e.since = int64(v)
		case holder && field == holderRepeats && b == nil:
			e.repeats = v
		default:
			return field > holderSince || (!holder && field > waiterShared)
		}
		return true
	})
	if !ok || checkText("owner", e.owner, maxOwnerBytes) != nil || e.ttl <= 0 || e.ttl > int64(grains.MaxLease/time.Millisecond) || holder == (e.token == 0) {
		return false
	}
	l.bytes += len(e.owner) + entryBytes
	l.link(to, &e)
	if c != nil {
		c.entries = append(c.entries, &e)
	}
	return true
}

// valid reports whether a decoded lock satisfies the invariants.
func (l *lock) valid() bool {
	if !l.Pinned() {
		return l.permits == 0 && l.armed == 0
	}
	if l.permits == 0 || l.armed <= 0 || l.holders.n > grains.MaxLockHolders || l.queue.n > grains.MaxLockWaiters {
		return false
	}
	owners := make(map[string]bool, l.holders.n+l.queue.n)
	token := uint64(0)
	for e := l.holders.first; e != nil; e = e.next {
		if e.token <= token || e.shared != l.holders.first.shared || owners[e.owner] {
			return false
		}
		token, owners[e.owner] = e.token, true
	}
	for e := l.queue.first; e != nil; e = e.next {
		if owners[e.owner] {
			return false
		}
		owners[e.owner] = true
	}
	if l.holders.n > l.permits && !l.holders.first.shared {
		return false
	}
	return l.queue.n == 0 || !l.admits(l.queue.first.shared)
}
