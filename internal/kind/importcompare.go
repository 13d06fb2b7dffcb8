package kind

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/jsonvalue"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// CanonicalState returns the form in which an import compares the record of a user-defined grain. That
// form does not depend on how a JSON state is spelled.
func CanonicalState(record []byte) []byte {
	var s storev1.GrainState
	if proto.Unmarshal(record, &s) != nil || s.GetType() != 0 {
		return record
	}
	s.State = jsonvalue.Canonical(s.GetState())
	canonical, err := proto.Marshal(&s)
	if err != nil {
		return record
	}
	return canonical
}

// SameState reports whether two records of a user-defined grain hold the same state.
func SameState(a, b []byte) bool {
	return bytes.Equal(a, b) || (len(a) > 0 && bytes.Equal(CanonicalState(a), CanonicalState(b)))
}

// SameEntry is like SameState for the records of two entries.
func SameEntry(a, b []byte) bool {
	return bytes.Equal(a, b) || (len(a) > 0 && bytes.Equal(canonicalEntry(a), canonicalEntry(b)))
}

func canonicalEntry(record []byte) []byte {
	e, err := ParseEntry(record)
	if err != nil || e.Type != 0 {
		return record
	}
	e.Value = jsonvalue.Canonical(e.Value)
	return e.Append(nil)
}
