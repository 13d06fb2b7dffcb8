package memory

import (
	"errors"
	"sync"
	"time"

	"github.com/quern-io/quern/storage"
)

// ErrChunk means that a chunk of a copy arrived out of sequence.
var ErrChunk = errors.New("memory: part of a shard copy is out of sequence")

// copyTimeout is how long a received copy is kept if neither the next chunk arrives nor Install is
// called.
const copyTimeout = time.Minute

// Chunk is one chunk of a shard's copy; see [Copy].
type Chunk struct {
	// Move identifies the move that the copy is for. Number counts the chunks, starting at 0.
	Move   [16]byte
	Number uint32
	// Records become the property of the receiving store.
	Records []storage.Record
	// More means that the last value continues in the next chunk.
	More bool
	// Last means that this chunk completes the copy. Clock is the shard's clock, in Unix
	// milliseconds.
	Last  bool
	Clock int64
}

// incoming holds the copy of a shard that another node is sending. The copy does not affect the
// shard's state until Install is called.
type incoming struct {
	mu   sync.Mutex
	copy *received
}

type received struct {
	move    [16]byte
	chunks  uint32
	records map[string]*[]byte
	more    *[]byte // the value that continues in the next chunk
	whole   bool
	clock   int64
	expires *time.Timer
}

// Receive accepts one chunk of another node's copy of a shard. A first chunk replaces any earlier
// copy. A copy that is not installed is dropped after a timeout. Receive returns ErrChunk,
// ErrClosed or ErrShard.
func (s *Store) Receive(shard uint32, p Chunk) error {
	if s.closed.Load() {
		return ErrClosed
	}
	if shard >= s.info.Shards {
		return ErrShard
	}
	in := &s.shards[shard].incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	if p.Number == 0 {
		in.drop()
		c := &received{move: p.Move, records: make(map[string]*[]byte)}
		c.expires = time.AfterFunc(copyTimeout, func() { in.expire(c) })
		in.copy = c
	}
	c := in.copy
	if c == nil || c.move != p.Move || c.chunks != p.Number || c.whole {
		return ErrChunk
	}
	c.expires.Reset(copyTimeout)
	c.chunks = c.chunks + 1
	c.whole = p.Last
	c.clock = p.Clock
	c.add(&p)
	return nil
}

func (c *received) add(p *Chunk) {
	for i := range p.Records {
		r := &p.Records[i]
		switch {
		case i == 0 && c.more != nil:
			*c.more = append(*c.more, r.Value...)
		case r.Delete:
			delete(c.records, string(r.Key))
		default:
			value := r.Value
			c.records[string(r.Key)] = &value
		}
	}
	if !p.More {
		c.more = nil
	} else if n := len(p.Records); n > 0 && c.more == nil {
		c.more = c.records[string(p.Records[n-1].Key)]
	}
}

// Install replaces the state of a shard with the copy that was made for the given move, and
// returns the shard's clock. ok is false if there is no such copy or the copy is incomplete. The
// caller must have raised the shard's epoch and must not be serving the shard yet.
func (s *Store) Install(shard uint32, move [16]byte) (clock int64, ok bool) {
	sh := &s.shards[shard]
	in := &sh.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	c := in.copy
	if c == nil || c.move != move || !c.whole {
		return 0, false
	}
	in.drop()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.records = c.records
	sh.order = nil
	sh.copy = nil
	sh.time, sh.written = max(sh.time, c.clock), sh.epoch
	return sh.time, true
}

// drop discards the copy.
func (in *incoming) drop() {
	if in.copy != nil {
		in.copy.expires.Stop()
		in.copy = nil
	}
}

func (in *incoming) expire(c *received) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.copy == c {
		in.copy = nil
	}
}
