// Package proof stores what a shard has learned by reading all of its records, so that no later start or move must
// read them again.
//
// A proof stays true only while each owner of the shard maintains it, which earlier releases do not. So its record
// names the epoch in which it was written. Within that epoch, each commit that contradicts the proof also replaces
// it. The next owner adopts a proof only if it names the preceding epoch, and then stores it under its own. Any other
// reader trusts a proof only if it names the shard's current epoch.
//
// An owner that ignores proofs, a restore, or a crash before an owner's first commit therefore voids them. That costs
// only time, and so does a record that is lost or malformed.
package proof

import (
	"encoding/json"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// Stored is the JSON value of a record in record.TableProof.
type Stored[T any] struct {
	Epoch uint64 `json:"epoch"`
	Proof T      `json:"proof"`
}

// Decode returns the zero value if the record is missing or malformed.
func Decode[T any](value []byte) (s Stored[T]) {
	if json.Unmarshal(value, &s) != nil {
		return Stored[T]{}
	}
	return s
}

// HoldsIn reports whether the proof has been maintained in an epoch, which is 0 if it is unknown.
func (s *Stored[T]) HoldsIn(epoch uint64) bool { return epoch != 0 && s.Epoch == epoch }

// Writer adds one proof to the commits of an activation. Its methods must be called in a turn.
type Writer struct {
	used       bool // the activation maintains the record
	unstored   bool // the next commit writes it
	due        bool // that commit is needed even if nothing else has changed
	committing bool // the commit in flight writes it
}

// Change makes the next commit store the proof.
func (w *Writer) Change() {
	w.used = true
	w.unstored = true
	w.due = true
}

// Refresh is like Change, but does nothing before the first call of that.
func (w *Writer) Refresh() {
	if w.used {
		w.Change()
	}
}

// Due reports whether the proof needs a commit.
func (w *Writer) Due() bool { return w.due }

// Unstored reports whether a commit that is starting must call Encode.
func (w *Writer) Unstored() bool { return w.unstored }

// Durable reports whether all changes are durable.
func (w *Writer) Durable() bool { return !w.unstored && !w.committing }

// Encode adds a [Kind], a [Mail] or a [Tasks] to a commit that is starting.
func (w *Writer) Encode(f *commit.Buffer, key []byte, epoch uint64, proof any) {
	value, _ := json.Marshal(Stored[any]{epoch, proof}) // these types can always be encoded
	f.Records = append(f.Records, storage.Record{Key: key, Value: value})
	*w = Writer{used: true, committing: true}
}

// Committed notes that the commit in flight is durable.
func (w *Writer) Committed() { w.committing = false }

// Rollback leaves the proof to the next commit. It does not ask for one, or a store that refuses commits would make
// the shard spin.
func (w *Writer) Rollback() {
	w.unstored = w.unstored || w.committing
	w.committing = false
}
