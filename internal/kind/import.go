package kind

import (
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Import is the command that gives a grain the state that its key had in another store. The
// states of all kinds take it. It has no reply but its Outcome.
type Import struct {
	*quernv1.KeyRecord

	// Overwrite replaces a state that is there.
	Overwrite bool
	// Trial says that the result is thrown away, and asks for Unknown.
	Trial bool

	Outcome quernv1.KeyOutcome
	// Unknown is a member of a JSON state for which the kind has no field, or nil.
	Unknown *quernv1.UnknownField
}

// Replaces notes the outcome, and reports whether the grain's state is to be replaced. absent
// says that it has none, same that it has the imported one.
func (i *Import) Replaces(absent, same bool) bool {
	switch {
	case same:
		i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_SAME
	case absent:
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

// Over reports whether a state that ends at a time has ended, and notes that.
func (i *Import) Over(t *Turn, end int64) bool {
	if end == 0 || end > t.Now() {
		return false
	}
	i.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED
	return true
}

// CheckNumber refuses a version or a token that is above those which the shard gives: what
// comes later would be below it.
func (i *Import) CheckNumber(t *Turn, number uint64) error {
	if next := t.Next(); number >= next {
		return failure.New(failure.InvalidField, "the number %d is above those of this cluster, such as %d: the epoch that came with it is too low", number, next)
	}
	return nil
}

// Transcriber is a Kind of a program. Its records are those of a GrainState.
type Transcriber interface {
	Kind
	// ToJSON returns a record with the state as JSON, with the type 0. It returns false where
	// that would not be all of it. It may be called concurrently.
	ToJSON(record []byte) ([]byte, bool)
}
