package kind

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Import is the command that gives a grain the state that the grain's key had in another store.
// Every kind accepts this command. An Import has no reply message; Apply reports the result in the
// field Outcome.
type Import struct {
	*quernv1.KeyRecord

	// Overwrite allows the import to replace an existing state.
	Overwrite bool
	// Trial means that the resulting state will be discarded, and asks Apply to set the field
	// Unknown.
	Trial bool
	// HasEntries reports whether the grain has entries in collections, and EntriesDiffer reports
	// whether the import would change the grain's collections. The runtime sets both fields, and
	// replaces the collections if Apply has replaced the state.
	HasEntries, EntriesDiffer bool
	// Filled has the names of the imported collections that have entries. The runtime sets it.
	Filled []string
	// Entries is the result of [ConvertEntries].
	Entries [][]ImportedEntry
	// Versioned asks Apply to call [Import.CheckVersion]. Heads is then the record that describes the
	// grain's collections, which changes whenever they do.
	Versioned bool
	Heads     []byte

	// Version identifies the grain's state and collections before the import, if Versioned is set.
	Version []byte
	Outcome quernv1.KeyOutcome
	// Unknown describes a member of a JSON state or entry for which the kind has no field, or is
	// nil. The runtime sets the field for the entries, before it calls Apply.
	Unknown *quernv1.UnknownField
}

// Replaces sets Outcome and reports whether the imported state should replace the grain's state.
// The first argument is true if the grain has no state. The second is true if the grain's state
// equals the imported state.
func (i *Import) Replaces(absent, same bool) bool {
	switch {
	case same && !i.EntriesDiffer:
		i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_SAME
	case absent && !i.HasEntries:
		i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_ADDED
		return true
	case i.Overwrite:
		i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_REPLACED
		return true
	default:
		i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_KEPT
	}
	return false
}

// CheckVersion sets Version from the record of the grain's present state. It fails if the import
// expects another version.
func (i *Import) CheckVersion(state []byte) error { return i.checkVersion(CanonicalState(state)) }

// CheckVersionOf is like CheckVersion for the state of a built-in kind. It does nothing unless Versioned is set.
func (i *Import) CheckVersionOf(s State) error {
	if !i.Versioned {
		return nil
	}
	state, err := s.Append(nil)
	if err != nil {
		return err
	}
	return i.checkVersion(state)
}

func (i *Import) checkVersion(state []byte) error {
	const versionBytes = 16
	digest := sha256.Sum256(slices.Concat(binary.AppendUvarint(nil, uint64(len(state))), state, i.Heads))
	i.Version = digest[:versionBytes]
	if expected := i.GetExpectedVersion(); len(expected) > 0 && !bytes.Equal(expected, i.Version) {
		return failure.New(failure.ConditionFailed, "the grain has changed since it was compared; nothing was done")
	}
	return nil
}

// IsStateless reports whether an imported key has neither a state nor collections. It may still have
// stored results, guards and messages.
func IsStateless(r *quernv1.KeyRecord) bool { return len(r.GetState()) == 0 && r.Collections == nil }

// Over reports whether the given expiry time has passed, and if so sets Outcome. A time of 0 means
// that the state never expires.
func (i *Import) Over(t *Turn, end int64) bool {
	if end == 0 || end > t.Now() {
		return false
	}
	i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED
	return true
}

// CheckNumber rejects an imported version or fencing token unless it is below the next number that
// the shard will issue. If a higher number were accepted, the versions and tokens that the shard
// issues later would be lower than the imported one.
func (i *Import) CheckNumber(t *Turn, number uint64) error {
	if next := t.Next(); number >= next {
		return failure.New(failure.InvalidField, "the imported version or fencing token %d is not below %d, the next one that this cluster will issue: the epoch given for the import is too low", number, next)
	}
	return nil
}

// Transcriber is a Kind that a program has declared. Its records are GrainState messages.
type Transcriber interface {
	Kind
	// ToJSON returns a copy of record in which the state is encoded as JSON and the type is 0.
	// ToJSON returns false if the conversion would lose data. It may be called concurrently.
	ToJSON(record []byte) ([]byte, bool)
}
