package live

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const (
	// ringBytes limits the notices in a ring, so that they fit into one response.
	ringBytes = 8 << 20
	// noticesKept is the age at which notices are dropped. They contain indexed values, which must not outlast a purge.
	noticesKept = 10 * time.Second
	// kindsKept is how long a kind gets notices after a node has last asked for them.
	kindsKept = time.Minute
	// noticeWait is how long a request waits for a notice.
	noticeWait = time.Second
)

// Ring keeps the latest notices of a node's commits. Its methods may be called concurrently.
type Ring struct {
	id       uint64
	maxBytes int

	mu     sync.Mutex
	wanted map[string]*interest // by the kind's stored name
	// commits has the notices of each group commit from the position first on.
	commits []notices
	first   uint64
	bytes   int
	// writing has the numbers of the commits that have begun and not ended, in order. begun is the latest number.
	writing []uint64
	begun   uint64
	// ended and added announce the end of a commit, and a new element of commits.
	ended, added broadcast
	scratch      []byte
}

// interest is the wish of some node for the notices of a kind.
type interest struct {
	since uint64 // the position from which the ring has them
	asked time.Time
}

type notices struct {
	encoded []byte // never modified
	at      time.Time
}

// broadcast wakes all goroutines that wait for an event. Its owner's mutex guards it.
type broadcast struct{ next chan struct{} }

func (b *broadcast) wake() {
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}

// await releases mu until the next event, or until ctx ends.
func (b *broadcast) await(ctx context.Context, mu *sync.Mutex) error {
	if b.next == nil {
		b.next = make(chan struct{})
	}
	next := b.next
	mu.Unlock()
	defer mu.Lock()
	select {
	case <-next:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// NewRing returns an empty ring, which keeps at most maxBytes, and at most ringBytes.
func NewRing(maxBytes int) *Ring {
	return &Ring{id: rand.Uint64() | 1, maxBytes: min(maxBytes, ringBytes), wanted: make(map[string]*interest)}
}

// Begin implements commit.Listener.
func (r *Ring) Begin() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.begun++
	r.writing = append(r.writing, r.begun)
	return r.begun
}

// End implements commit.Listener. It needs no verdicts, because a needless notice does no harm.
func (r *Ring) End(number uint64, batches []storage.Batch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := slices.Index(r.writing, number)
	r.writing = slices.Delete(r.writing, at, at+1)
	r.ended.wake()
	if len(r.wanted) == 0 {
		return
	}
	var encoded []byte
	for i := range batches {
		encoded = r.appendBatch(encoded, &batches[i])
	}
	if encoded != nil {
		r.add(encoded)
	}
}

// appendBatch appends the notices of one shard's commit.
func (r *Ring) appendBatch(b []byte, batch *storage.Batch) []byte {
	moved := slices.ContainsFunc(batch.Records, affectsOtherEntries)
	for i := range batch.Records {
		written := &batch.Records[i]
		table := written.Key[0]
		if table != record.TableState && table != record.TableIndex && table != record.TableHeads && table != record.TableMarker {
			continue
		}
		name, key, _ := record.CutName(written.Key[1:])
		if r.wanted[string(name)] == nil {
			continue
		}
		if table == record.TableHeads { // a table or a feed has changed, which a read of the grain may show
			r.scratch = append(append(r.scratch[:0], record.TableState), written.Key[1:]...)
			b = appendNotice(b, batch.Shard, r.scratch, false)
			continue
		}
		b = appendNotice(b, batch.Shard, written.Key, true)
		if table != record.TableState || written.Delete {
			continue
		}
		e, _, _ := record.CutHeader(written.Value)
		for entry := range e.Entries.All() {
			r.scratch = record.AppendIndexKey(r.scratch[:0], string(name), entry, string(key))
			b = appendNotice(b, batch.Shard, r.scratch, moved)
		}
	}
	return b
}

// affectsOtherEntries reports whether a record can change the meaning of entries whose own records stay. The entries that
// a hold promises are stored when it begins, and take effect when it ends. Equal values can make a sum of their entry fail.
func affectsOtherEntries(written storage.Record) bool {
	if written.Key[0] != record.TableIndex {
		return false
	}
	_, entry, _ := record.CutName(written.Key[1:])
	index, _, _ := record.CutName(entry)
	return string(index) == kind.Held || bytes.HasPrefix(index, []byte(kind.EqualPrefix))
}

// notice says that a commit has touched a record.
type notice struct {
	shard uint32
	key   []byte
	// moved is false if the record was neither added nor removed, and only the state of its grain has changed.
	moved bool
}

func appendNotice(b []byte, shard uint32, key []byte, moved bool) []byte {
	head := uint64(shard) << 1
	if moved {
		head++
	}
	b = binary.AppendUvarint(b, head)
	return append(binary.AppendUvarint(b, uint64(len(key))), key...)
}

// cutNotice decodes the first notice in b.
func cutNotice(b []byte) (n notice, rest []byte, ok bool) {
	head, size := binary.Uvarint(b)
	if size <= 0 {
		return n, nil, false
	}
	key, rest, ok := record.CutName(b[size:])
	return notice{shard: uint32(head >> 1), key: key, moved: head&1 != 0}, rest, ok && len(key) > 0
}

func (r *Ring) next() uint64 { return r.first + uint64(len(r.commits)) }

func (r *Ring) add(encoded []byte) {
	r.commits = append(r.commits, notices{encoded, time.Now()})
	r.bytes += cap(encoded)
	for r.bytes > r.maxBytes {
		r.dropFirst()
	}
	r.added.wake()
}

func (r *Ring) dropFirst() {
	r.bytes -= cap(r.commits[0].encoded)
	r.commits[0] = notices{}
	r.commits = r.commits[1:]
	r.first++
}

// Tick drops the old notices, and the kinds that nobody asks for.
func (r *Ring) Tick(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.commits) > 0 && now.Sub(r.commits[0].at) >= noticesKept {
		r.dropFirst()
	}
	for name, of := range r.wanted {
		if now.Sub(of.asked) >= kindsKept {
			delete(r.wanted, name)
		}
	}
}

// Read answers a request of PeerService.Notices, except for the epochs. It fails only if ctx ends.
func (r *Ring) Read(ctx context.Context, in *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	after := in.GetAfter()
	gap := in.GetRing() != r.id || after > r.next()
	for _, name := range in.GetKinds() {
		of := r.wanted[name]
		if of == nil {
			r.add(nil) // stands for the notices that the kind has not had
			of = &interest{since: r.next()}
			r.wanted[name] = of
		}
		of.asked = time.Now()
		gap = gap || after < of.since
	}
	if !in.GetWait() {
		for last := r.begun; len(r.writing) > 0 && r.writing[0] <= last; {
			if err := r.ended.await(ctx, &r.mu); err != nil {
				return nil, err
			}
		}
	} else if !gap && after == r.next() {
		waiting, cancel := context.WithTimeout(ctx, noticeWait)
		defer cancel()
		_ = r.added.await(waiting, &r.mu) // an empty response is valid
	}
	out := &quernv1.PeerServiceNoticesResponse{Ring: r.id, Next: r.next(), Gap: gap || after < r.first}
	if !out.GetGap() {
		for _, of := range r.commits[after-r.first:] {
			out.Commits = append(out.Commits, of.encoded)
		}
	}
	return out, nil
}
