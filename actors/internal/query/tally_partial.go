package query

import (
	"context"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// If only the owner of a shard has its records, that owner scans them, and sends a partial total.

// Request returns the argument for [Partial]. The caller must not modify it.
func (t *Tally) Request() *quernv1.KeyServiceTotalRequest { return t.request }

// Partial returns what some shards contribute to a tally. It does not need to know the kind.
func Partial(
	ctx context.Context, store storage.Reader, in *quernv1.KeyServiceTotalRequest, shards []uint32,
) (*quernv1.PartialTotal, error) {
	t, err := NewTally(in.GetKind(), kind.Index{Name: in.GetIndex(), Type: kind.KeyType(in.GetValueType())}, in)
	if err != nil {
		return nil, err
	}
	if err := t.Scan(ctx, store, shards); err != nil {
		return nil, err
	}
	out := &quernv1.PartialTotal{Shards: shards, Held: t.TakeHeld()}
	for value, g := range t.groups {
		out.Groups = append(out.Groups, &quernv1.PartialGroup{Value: []byte(value), Count: g.count, SumHigh: g.high, SumLow: g.low})
	}
	return out, nil
}

// Merge adds a result of [Partial], as if [Tally.Scan] had read its shards. It fails with LIMIT.
func (t *Tally) Merge(part *quernv1.PartialTotal) error {
	for _, key := range part.GetHeld() {
		t.held[key] = true
	}
	for _, g := range part.GetGroups() {
		if err := t.turnTo(g.GetValue()); err != nil {
			return err
		}
		t.last.add(g.GetCount(), g.GetSumHigh(), g.GetSumLow())
		t.examined += g.GetCount()
	}
	return nil
}
