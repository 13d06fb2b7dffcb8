package catalog

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// Dropped takes the place of a kind that the program has removed on purpose, and is that kind's stored name. It has no
// handlers and no indexes, and never decodes a state. The runtime can thus load the kind's grains like any others, to
// expire their results, to end their holds and to purge them.
type Dropped string

var (
	_ kind.Indexer  = Dropped("")
	_ kind.Detacher = (*droppedState)(nil)
	_ kind.Indexed  = (*droppedState)(nil)
	_ kind.Sizer    = (*droppedState)(nil)
)

// findDropped returns the kinds that any of the given ones drops, unless one of them is stored under that name.
func findDropped(kinds []kind.Kind) (all []Dropped) {
	for _, declared := range kind.Shapes(kinds) {
		for _, name := range declared.DroppedKinds() {
			served := slices.ContainsFunc(kinds, func(k kind.Kind) bool { return k.Name() == name })
			if isValid(name) && !served {
				all = append(all, Dropped(name))
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Name implements kind.Kind.
func (d Dropped) Name() string { return string(d) }

// New implements kind.Kind.
func (Dropped) New() kind.State { return new(droppedState) }

// Indexes implements kind.Indexer. A pass removes the entries of the indexes that the kind had.
func (Dropped) Indexes() []kind.Index { return nil }

// Periods implements kind.Indexer.
func (Dropped) Periods() string { return "" }

// StateVersion implements kind.Indexer.
func (Dropped) StateVersion() uint32 { return 0 }

// Versions implements kind.Indexer.
func (Dropped) Versions() string { return "" }

// Outdated implements kind.Indexer.
func (Dropped) Outdated([]byte) (state, entries bool) { return false, false }

// Present implements kind.Indexer.
func (d Dropped) Present([]byte, bool) (state []byte, isJSON bool, err error) {
	return nil, false, failure.New(failure.UnknownKind, "the program has dropped kind %s", d)
}

// PresentAsStored implements kind.Indexer.
func (Dropped) PresentAsStored([]byte, bool) (state []byte, isJSON bool) { return nil, false }

// droppedState is the state of a grain of a dropped kind. Its slices are never modified.
type droppedState struct {
	record []byte
	before []byte // the record when the latest turn began
}

// Apply implements kind.State. It leaves all commands but an expiry, a visit and a purge to the runtime.
func (s *droppedState) Apply(t *kind.Turn, command, _ proto.Message) (changed bool, err error) {
	if command == nil {
		s.clear(t)
		return true, nil
	}
	if _, visit := command.(*kind.Visit); visit {
		return false, nil
	}
	if q, ok := command.(interface{ GetMethod() string }); !ok || q.GetMethod() != kind.MethodPurge {
		return false, kind.ErrMail
	}
	if err := t.RequireOperator("purge"); err != nil {
		return false, err
	}
	s.clear(t)
	t.Sent = append(t.Sent, kind.Message{Cancel: true, Purge: true})
	return true, nil
}

// clear removes the state and the entries.
func (s *droppedState) clear(t *kind.Turn) {
	s.record = nil
	if t.Entries != nil {
		t.Entries.ClearAll(false)
	}
}

func (s *droppedState) Decode(record []byte) error {
	record, _ = kind.CutMark(record) // the shard adds the mark again
	s.record = bytes.Clone(record)
	return nil
}

func (s *droppedState) List(_ *kind.Turn, buffer []byte, _ []string) (kind.Listing, error) {
	return kind.Listing{Entries: buffer, Empty: len(s.record) == 0}, nil
}

func (s *droppedState) Append(b []byte) ([]byte, error) { return append(b, s.record...), nil }
func (s *droppedState) Size() int                       { return len(s.record) }
func (s *droppedState) Due() int64                      { return kind.ExpiryOf(s.record) }
func (*droppedState) Assign(kind.State)                 {} // the shard calls Undo instead
func (s *droppedState) Begin(kind.State)                { s.before = s.record }
func (s *droppedState) Undo()                           { s.record = s.before }
func (s *droppedState) Detach() kind.State              { return &droppedState{record: s.before} }
func (s *droppedState) Copy() (kind.State, error)       { return &droppedState{record: s.record}, nil }
