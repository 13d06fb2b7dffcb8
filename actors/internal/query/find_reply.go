package query

import (
	"context"
	"slices"
	"unsafe"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file turns the hits of a page into its reply.

// respond returns the page with some hits, which have their stored states. next is the position after which the query continues, or
// nil. The page shares the memory of the positions and the states, which nothing may modify afterwards.
func (s *Scanner) respond(ctx context.Context, q *query, hits []*hit, next []byte) (*quernv1.KeyServiceFindResponse, error) {
	if q.GetKeysOnly() {
		for _, h := range hits {
			h.state = nil
		}
	} else if err := s.present(ctx, q.kind, hits, q.GetBinary()); err != nil {
		return nil, err
	}
	out := &quernv1.KeyServiceFindResponse{Grains: make([]*quernv1.FoundGrain, len(hits))}
	grains := make([]quernv1.FoundGrain, len(hits)) // one allocation for all
	version := q.kind.StateVersion()
	for i, h := range hits {
		g := &grains[i]
		g.Key, g.StateVersion = h.key, version
		if h.isJSON {
			g.State = sharedString(h.state)
		} else {
			g.BinaryState = h.state
		}
		if q.compact {
			g.BinaryValue = slices.Clip(h.value())
		}
		out.Grains[i] = g
	}
	if next != nil {
		out.Next = string(q.cursors.AppendStamped(make([]byte, 0, 256), next, q.stamp))
	}
	if q.compact {
		out.Fingerprints = &quernv1.CursorFingerprints{Store: q.cursors.Store, Query: q.cursors.Query, Conditions: q.stamp.Conditions}
	}
	err := q.spellOut(hits, out.GetGrains())
	if err == nil && q.listsLater {
		err = q.listLater(hits, out.GetGrains())
	}
	return out, err
}

// sharedString returns a string with the memory of b, which must never change.
func sharedString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// spellOut adds the values as JSON and the cursors, unless the caller derives them. found has an element for each hit.
func (q *query) spellOut(hits []*hit, found []*quernv1.FoundGrain) (err error) {
	if q.compact && !q.listsLater { // a loop compares the values with the later ones
		return nil
	}
	const usualBytes = 96
	text := make([]byte, 0, usualBytes*(len(hits)+1)) // is only appended to
	for i, h := range hits {
		start := len(text)
		if text, err = q.valueJSON(text, h.position); err != nil {
			return err
		}
		found[i].Value = sharedString(text[start:])
		if !q.compact {
			start = len(text)
			text = q.cursors.AppendStamped(text, h.position, q.stamp)
			found[i].Cursor = sharedString(text[start:])
		}
	}
	return nil
}

// valueJSON appends the JSON of the value in a position to text.
func (q *query) valueJSON(text, position []byte) ([]byte, error) {
	if q.index.Name == "" {
		value, err := q.index.Type.ToJSON(position)
		return append(text, value...), err
	}
	value, _, ok := q.index.Type.CutValue(text, position)
	if !ok {
		return nil, ErrEntry
	}
	return value, nil
}

// listLater adds the later values to the first match of each grain. found has an element for each hit.
func (q *query) listLater(hits []*hit, found []*quernv1.FoundGrain) error {
	lists := make([]quernv1.LaterValues, len(hits)) // one allocation for all
	repeats := make(map[string]bool)
	for i, h := range hits {
		if repeats[h.key] {
			continue
		}
		for _, position := range h.later {
			value, err := q.valueJSON(nil, position)
			if err != nil {
				return err
			}
			lists[i].Values = append(lists[i].Values, string(value))
			repeats[h.key] = true
		}
		found[i].Later = &lists[i]
	}
	return nil
}
