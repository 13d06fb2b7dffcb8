package record

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// This file is the only reader of stored holds and decisions. From a transaction's reply until its holds end,
// acknowledged data exists only inside the holds. Shards, queries, the type check and history must therefore
// agree on whether a hold has committed, and on what it does to its grain.

// HasHold reports whether a record of TableState has a hold.
func HasHold(record []byte) bool {
	e, _, _ := CutHeader(record)
	return e.Hold != nil
}

// HoldOf returns the hold in a record of TableState, or nil if the record has none.
func HoldOf(record []byte) (*storev1.Hold, error) {
	e, _, err := CutHeader(record)
	if err != nil || e.Hold == nil {
		return nil, err
	}
	return DecodeHold(e.Hold)
}

// DecodeHold decodes [StateHeader.Hold].
func DecodeHold(encoded []byte) (*storev1.Hold, error) {
	hold := new(storev1.Hold)
	if err := proto.Unmarshal(encoded, hold); err != nil {
		return nil, err
	}
	return hold, nil
}

// DecodeDecisions decodes the record of TableDecisions. A missing record has no decisions.
func DecodeDecisions(record []byte) ([]*storev1.Decision, error) {
	var all storev1.Decisions
	if err := proto.Unmarshal(record, &all); err != nil {
		return nil, err
	}
	return all.GetDecisions(), nil
}

// HoldName returns the name by which a decision lists the hold of a grain.
func HoldName(kindName, key string, hold *storev1.Hold) *storev1.DecidedHold {
	return &storev1.DecidedHold{Kind: kindName, Key: key, Number: hold.GetNumber()}
}

// Commits reports whether a decision commits the named hold of an attempt. An attempt can have holds that its decision
// does not list, and those never commit.
func Commits(d *storev1.Decision, attempt uint64, name *storev1.DecidedHold) bool {
	return d.GetAttempt() == attempt && slices.ContainsFunc(d.GetHolds(), func(h *storev1.DecidedHold) bool {
		return h.GetNumber() == name.GetNumber() && h.GetKind() == name.GetKind() && h.GetKey() == name.GetKey()
	})
}

// EndHold returns a record of TableState as a reader should see it after its hold. The effects are those of the
// hold if it commits, and nil otherwise. The record's header must be readable.
//
// The result has the new state and index entries. It keeps the number of the grain's latest change and its
// kind.EntriesMark, which only the grain's shard can update.
func EndHold(record []byte, effects *storev1.Effects) []byte {
	e, state, _ := CutHeader(record)
	e.Hold = nil
	e.Promised = nil
	if l := effects.GetListing(); l != nil {
		e.Entries = l.GetEntries()
	}
	ended := e.Append(nil)
	if !effects.GetChanged() {
		return append(ended, state...)
	}
	if _, marked := kind.CutMark(state); marked {
		ended = append(ended, kind.EntriesMark...)
	}
	return append(ended, effects.GetState()...)
}

// ChangesOnlyState reports whether the result of [EndHold] shows all of some effects, which may be nil.
func ChangesOnlyState(e *storev1.Effects) bool {
	shown := &storev1.Effects{Changed: e.GetChanged(), State: e.GetState(), Listing: e.GetListing()}
	return shown.SizeVT() == e.SizeVT()
}

// Apply gives a head the values that a hold has stored for it. The generation and the version are left to the
// caller, who stores the entries.
func (h *Head) Apply(c *storev1.CollectionChange) {
	h.Name = c.GetName()
	h.KeyType = kind.KeyType(c.GetKeyType())
	h.Len = c.GetLen()
	h.Last = c.GetLast()
	h.Needed = c.GetNeeded()
}
