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

// Undo implements kind.Undoer. A refusal changes nothing, so Undo has work to do only after a
// panic, and can afford to rebuild the heap and the index.
func (l *lock) Undo() {
	if l.log == nil || (len(l.log.entries) == 0 && l.lockCore == l.log.core) {
		return
	}
	for _, saved := range slices.Backward(l.log.entries) {
		*saved.at = saved.before
	}
	l.lockCore, l.spare = l.log.core, nil
	l.rebuild()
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

	holderToken       = protowire.Number(3)
	holderShared      = protowire.Number(4)
	holderUnconfirmed = protowire.Number(5)
	holderSince       = protowire.Number(6)
	waiterShared      = protowire.Number(3)
)

const (
	// entryBytes is the approximate encoded size of an entry without its owner's name.
	entryBytes = 12
	lockBytes  = 16
)

// Size implements kind.Sizer.
func (l *lock) Size() int { return l.bytes + lockBytes }

// Append implements kind.State. It always writes the whole queue, at about 50 bytes per waiter.
func (l *lock) Append(b []byte) ([]byte, error) {
	if l.holders.n == 0 && l.queue.n == 0 {
		return b, nil
	}
	b = kind.AppendUint(b, lockPermits, uint64(l.permits))
	for e := l.holders.first; e != nil; e = e.next {
		b = protowire.AppendTag(b, lockHolders, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(e.recordSize()))
		b = e.appendTo(b)
		b = kind.AppendUint(b, holderToken, e.token)
		b = appendBool(b, holderShared, e.shared)
		b = appendBool(b, holderUnconfirmed, e.state == granted)
		b = kind.AppendUint(b, holderSince, uint64(e.since))
	}
	for e := l.queue.first; e != nil; e = e.next {
		b = protowire.AppendTag(b, lockQueue, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(e.recordSize()))
		b = e.appendTo(b)
		b = appendBool(b, waiterShared, e.shared)
	}
	return kind.AppendUint(b, lockDue, uint64(l.armed)), nil
}

// recordSize returns the size of the entry's encoded message. Each field tag in that message takes
// one byte.
func (e *lockEntry) recordSize() int {
	n := 1 + protowire.SizeBytes(len(e.owner)) + 1 + protowire.SizeVarint(uint64(e.ttl))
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

func (e *lockEntry) appendTo(b []byte) []byte {
	b = protowire.AppendTag(b, entryOwner, protowire.BytesType)
	b = protowire.AppendString(b, e.owner)
	return kind.AppendUint(b, entryTTL, uint64(e.ttl))
}

func appendBool(b []byte, field protowire.Number, v bool) []byte {
	return kind.AppendUint(b, field, protowire.EncodeBool(v))
}

var errLockRecord = errors.New("grains: malformed lock record")

// Decode implements kind.State. It skips fields that a later release has added.
func (l *lock) Decode(record []byte) error {
	var next lock
	ok := kind.EachField(record, func(field protowire.Number, v uint64, b []byte) bool {
		switch {
		case field == lockPermits && b == nil && v <= grains.MaxLockHolders:
			next.permits = uint32(v)
		case field == lockDue && b == nil:
			next.armed = int64(v)
		case field == lockHolders && b != nil:
			return next.decodeEntry(&next.holders, b)
		case field == lockQueue && b != nil:
			return next.decodeEntry(&next.queue, b)
		default:
			return field > lockDue
		}
		return true
	})
	if !ok || !next.valid() {
		return errLockRecord
	}
	next.reloaded, next.log = next.Pinned(), l.log
	*l = next
	l.rebuild()
	return nil
}

func (l *lock) decodeEntry(to *entryList, record []byte) bool {
	var e lockEntry
	holder := to == &l.holders
	if holder {
		e.state = held
	}
	ok := kind.EachField(record, func(field protowire.Number, v uint64, b []byte) bool {
		switch {
		case field == entryOwner && b != nil:
			e.owner = string(b)
		case field == entryTTL && b == nil:
			e.ttl = int64(v)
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
