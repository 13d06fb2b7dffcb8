package transfer

import (
	"cmp"
	"crypto/rand"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A grain may have far more entries and stored results than fit in memory. The import therefore
// sends them to the node in pieces while it reads the file. It withholds the grain's other data,
// such as the state, until it has read the key's last line. The node hides the entries until that
// data arrives, and then replaces the grain in one turn.

// visit is a callback that receives a record, with its kind and its line number in the file.
type visit func(kind string, line int, record *quernv1.KeyRecord) error

// splitter turns the lines of a file into two sorts of records: pieces of a key, in which More is
// set, and records that complete a key.
type splitter struct {
	piece, key visit

	rest *quernv1.KeyRecord // the held-back data of the key that is being split, or nil
	line int                // the first line of that key
}

// add processes the next line of the file.
func (s *splitter) add(of string, line int, record *quernv1.KeyRecord) error {
	if s.rest == nil {
		if !record.GetMore() && (record.Collections == nil || sizeOf(record) < batchBytes) {
			return s.key(of, line, marked(record))
		}
		s.line = line
		s.rest = &quernv1.KeyRecord{
			Key: record.GetKey(), State: record.GetState(), Guards: record.GetGuards(), Messages: record.GetMessages(), UploadId: rand.Text(),
		}
	}
	rest := s.rest
	for _, c := range record.GetCollections() {
		for entries := c.GetEntries(); len(entries) > 0; rest.Part++ {
			var piece *quernv1.KeyRecord
			piece, entries = s.nextPiece(c, entries)
			if err := s.piece(of, line, piece); err != nil {
				return err
			}
		}
		c.Entries = nil
	}
	if record.Answers != nil {
		if err := s.piece(of, line, &quernv1.KeyRecord{Key: rest.GetKey(), More: true, Answers: record.GetAnswers()}); err != nil {
			return err
		}
	}
	if record.GetMore() {
		return nil
	}
	s.rest = nil
	rest.Collections = record.GetCollections()
	rest.Changed = record.GetChanged()
	return s.key(of, s.line, marked(rest))
}

// nextPiece puts the first of the given entries into a piece, as many as fit, and returns the
// piece and the remaining entries. If one value is too large for a request, it goes into the
// piece's State field, which is sent in chunks.
func (s *splitter) nextPiece(c *quernv1.KeyCollection, entries []*quernv1.KeyEntry) (*quernv1.KeyRecord, []*quernv1.KeyEntry) {
	const overhead = 40 // an upper bound for the other fields of an entry
	n, size := 0, 0
	for ; n < len(entries); n++ {
		size += len(entries[n].GetKey()) + len(entries[n].GetValue()) + overhead
		if size > batchBytes {
			break
		}
	}
	piece := &quernv1.KeyRecord{Key: s.rest.GetKey(), More: true, UploadId: s.rest.GetUploadId(), Part: s.rest.GetPart()}
	if n == 0 {
		n, piece.State = 1, entries[0].GetValue()
		entries[0].Value, entries[0].Uploaded = nil, true
	}
	piece.Collections = []*quernv1.KeyCollection{{Name: c.GetName(), KeyType: c.GetKeyType(), Last: c.GetLast(), Needed: c.GetNeeded(), Trimmed: c.GetTrimmed(), Entries: entries[:n]}}
	return piece, entries[n:]
}

// marked adds kind.EntriesMark to the state of a key that has collections. The state then has
// its stored form.
func marked(record *quernv1.KeyRecord) *quernv1.KeyRecord {
	if record.Collections != nil {
		record.State = slices.Concat([]byte(kind.EntriesMark), record.GetState())
	}
	return record
}

// chunksOf splits a record into chunks that each fit in a request.
func chunksOf(record *quernv1.KeyRecord) (chunks []*quernv1.KeyRecord) {
	chunk, size := new(quernv1.KeyRecord), 0
	next := func(more int) *quernv1.KeyRecord {
		size += more
		if size >= batchBytes || size == more {
			chunk, size = &quernv1.KeyRecord{Key: record.GetKey(), More: true}, more
			chunks = append(chunks, chunk)
		}
		return chunk
	}
	for _, a := range record.GetAnswers() {
		p := next(proto.Size(a))
		p.Answers = append(p.Answers, a)
	}
	for _, m := range record.GetMessages() {
		p := next(proto.Size(m))
		p.Messages = append(p.Messages, m)
	}
	whole := uint32(len(record.GetState()))
	id := cmp.Or(record.GetUploadId(), rand.Text())
	for state := range slices.Chunk(record.GetState(), batchBytes) {
		chunks = append(chunks, &quernv1.KeyRecord{Key: record.GetKey(), More: true, State: state, StateSize: whole, UploadId: id})
	}
	return append(chunks, &quernv1.KeyRecord{
		Key: record.GetKey(), Guards: record.GetGuards(), StateSize: whole, More: record.GetMore(),
		Collections: record.GetCollections(), Changed: record.GetChanged(), UploadId: id, Part: record.GetPart(),
	})
}
