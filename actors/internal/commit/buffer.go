package commit

import "github.com/quern-io/quern/storage"

// The largest arena and the longest list of records that are reused for the next commit.
const (
	keptArena   = 1 << 20
	keptRecords = 16 << 10
)

// Buffer is the memory into which shards encode their commits. It may already contain the records of
// other shards, so its users only append to it. The zero value is an empty buffer.
type Buffer struct {
	Records []storage.Record
	// Arena is the backing storage for keys and values. A record may also refer to other memory.
	Arena []byte
}

// Add appends a record whose key and value are the last bytes of the arena.
func (b *Buffer) Add(keyStart, valueStart int, remove bool) {
	end := len(b.Arena)
	b.Records = append(b.Records, storage.Record{
		Key:    b.Arena[keyStart:valueStart:valueStart],
		Value:  b.Arena[valueStart:end:end],
		Delete: remove,
	})
}

// Reset empties the buffer. The store must have finished with the records.
func (b *Buffer) Reset() {
	if cap(b.Arena) > keptArena || cap(b.Records) > keptRecords {
		*b = Buffer{}
	}
	clear(b.Records) // the records may refer to memory other than the arena
	b.Records = b.Records[:0]
	b.Arena = b.Arena[:0]
}

// HasRoom reports whether the buffer can take another small commit, and still be reused.
func (b *Buffer) HasRoom() bool {
	return len(b.Arena) < keptArena/2 && len(b.Records) < keptRecords/2
}
