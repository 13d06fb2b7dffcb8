package stored

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/jsonvalue"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const (
	// decodeTimeout is how long a program's code may take to decode one state.
	decodeTimeout = hangs.AbandonAfter
	// shownEntries is the number of entries that a CollectionDifference lists.
	shownEntries = 10
)

// ErrHeld means that a transaction holds the grain, whose present state is therefore unknown.
var ErrHeld = failure.New(failure.Overloaded, "a transaction holds the grain")

// Comparison is the result of comparing a grain with its past.
type Comparison struct {
	// Difference is nil if the grain has its past state and collections.
	Difference *quernv1.GrainDifference
	// Absent is set if the grain has neither a state nor collections, and had none in the past.
	Absent bool
	// Refusal says why an import of the past grain would fail or do harm. If it is nil, Version is the value
	// of KeyRecord.expected_version for the grain that was compared.
	Refusal error
	Version []byte
}

// Compare compares the past of a grain with the grain in a store. If the grain changes meanwhile, Version
// may be that of an earlier grain than the one in Difference, but never of a later one. Compare returns
// ErrHeld, another *failure.Error that concerns only this grain, or an error of a store.
func (p *Past) Compare(ctx context.Context, store storage.Reader, key string) (c Comparison, _ error) {
	k := p.of
	past, err := k.Read(ctx, p.scratch, key)
	if err != nil {
		return c, err
	}
	d := new(quernv1.GrainDifference)
	if d.Past, err = k.upgraded(ctx, key, past); err != nil { // first, because only this call survives code that hangs
		return c, err
	}
	if c, err = k.try(ctx, store, key, past); err != nil {
		return c, err
	}
	present, err := k.Read(ctx, store, key)
	switch {
	case err != nil:
		return c, err
	case present.held:
		return c, ErrHeld
	case present.purgePending:
		return c, failure.New(failure.Purged, "the grain was purged before the store was restored")
	}
	if d.Present, err = k.upgraded(ctx, key, present); err != nil {
		return c, err
	}
	if d.Collections, err = k.compareCollections(ctx, key, side{p.scratch, past}, side{store, present}); err != nil {
		return c, err
	}
	if d.Collections == nil && sameJSON(d.GetPast(), d.GetPresent()) {
		return Comparison{Absent: past.Size()+present.Size() == 0}, nil
	}
	c.Difference = d
	if c.Refusal == nil && len(past.heads) > 0 {
		c.Refusal, err = p.checkEntries(ctx, key)
	}
	return c, err
}

func sameJSON(a, b string) bool {
	return a == b || (a != "" && bytes.Equal(jsonvalue.Canonical([]byte(a)), jsonvalue.Canonical([]byte(b))))
}

// upgraded returns a grain's state as handlers would see it, or else as it was stored.
func (k *Kind) upgraded(ctx context.Context, key string, g Grain) (text string, err error) {
	if k.kind.UserCode && len(g.state) > 0 {
		text, err = k.scanner(nil).Upgraded(ctx, k.kind, key, g.state)
	}
	if text == "" {
		text, _ = k.show(g.state)
	}
	return text, err
}

// try returns the version of a grain in a store, or the reason why the grain cannot get a past state.
func (k *Kind) try(ctx context.Context, store storage.Reader, key string, past Grain) (c Comparison, _ error) {
	q := &quernv1.TransferServiceCompareRequest{StatesOnly: true, Keys: []*quernv1.KeyRecord{{Key: key, State: past.state}}}
	tried, err := k.scanner(store).Compare(ctx, k.kind, q, math.MaxUint64)
	switch {
	case err != nil:
		return c, err
	case len(tried.GetFailures()) > 0:
		c.Refusal = errors.New(tried.GetFailures()[0].GetMessage())
	case tried.GetOutcomes()[0] == quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED:
		c.Refusal = errors.New("its past value would have expired by now")
	default:
		c.Version = tried.GetVersions()[0]
	}
	return c, nil
}

// checkEntries returns the reason why a grain cannot get its past collections, or the error of a read.
func (p *Past) checkEntries(ctx context.Context, key string) (refusal, err error) {
	err = p.Export(ctx, key, func(part *quernv1.KeyRecord) error {
		for _, c := range part.GetCollections() {
			if c.GetNeeded() != 0 && c.GetNeeded() <= c.GetLast() {
				refusal = failure.New(failure.ConditionFailed,
					"at that time, entries of the feed %q were waiting for subscribers, who would get them again; choose another time", c.GetName())
				return refusal
			}
		}
		_, refusal = kind.ConvertEntries(p.of.kind.Kind, part)
		return refusal
	})
	if refusal != nil {
		return refusal, nil
	}
	return nil, err
}

// side is a grain together with the store that has its entries.
type side struct {
	store storage.Reader
	grain Grain
}

// compareCollections returns the differences between the collections of two grains, ordered by name.
func (k *Kind) compareCollections(ctx context.Context, key string, past, present side) (all []*quernv1.CollectionDifference, _ error) {
	was, errPast := record.DecodeHeads(past.grain.heads)
	is, errPresent := record.DecodeHeads(present.grain.heads)
	if err := cmp.Or(errPast, errPresent); err != nil {
		return nil, undecodable(k.kind.Name(), key, err)
	}
	var names []string
	for _, h := range slices.Concat(was, is) {
		names = append(names, h.Name)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		a, b := k.newCursor(ctx, past.store, key, was, name), k.newCursor(ctx, present.store, key, is, name)
		d := &quernv1.CollectionDifference{Name: name}
		err := k.compareEntries(d, a, b)
		a.stop()
		b.stop()
		if err := cmp.Or(a.err, b.err, err); err != nil {
			return nil, err
		}
		if d.Entries != nil {
			all = append(all, d)
		}
	}
	return all, nil
}

// compareEntries adds the differences between two collections to d.
func (k *Kind) compareEntries(d *quernv1.CollectionDifference, past, present *cursor) error {
	for past.valid || present.valid {
		inPast := past.valid && (!present.valid || bytes.Compare(past.key, present.key) <= 0)
		inPresent := present.valid && (!past.valid || bytes.Compare(present.key, past.key) <= 0)
		differs := !inPast || !inPresent || !kind.SameEntry(past.value, present.value)
		switch {
		case !inPresent:
			d.Added++
		case !inPast:
			d.Removed++
		case differs:
			d.Changed++
		}
		shows := differs && len(d.GetEntries()) < shownEntries
		var e quernv1.EntryDifference
		var errPast, errPresent error
		if inPast {
			if shows {
				e.Key, e.Past, errPast = query.ShowEntry(k.kind, &past.head, past.key, past.value)
			}
			past.advance()
		}
		if inPresent {
			if shows {
				e.Key, e.Present, errPresent = query.ShowEntry(k.kind, &present.head, present.key, present.value)
			}
			present.advance()
		}
		if err := cmp.Or(errPast, errPresent); err != nil {
			return err
		}
		if shows {
			d.Entries = append(d.Entries, &e)
		}
	}
	return nil
}

// cursor is a position in a collection. Its key and its value are valid until it advances.
type cursor struct {
	head record.Head
	next func() (key, value []byte, ok bool)
	stop func()

	valid      bool
	key, value []byte
	err        error // the store's
}

// newCursor returns a cursor at the first entry of a collection, which heads need not have. The caller must stop it.
func (k *Kind) newCursor(ctx context.Context, store storage.Reader, key string, heads []record.Head, name string) *cursor {
	c := new(cursor)
	if at := slices.IndexFunc(heads, func(h record.Head) bool { return h.Name == name }); at >= 0 {
		c.head = heads[at]
	}
	c.next, c.stop = iter.Pull2(func(yield func(key, value []byte) bool) {
		if c.head.Len == 0 {
			return
		}
		entries, prefix := c.head.Entries(k.kind.Name(), key)
		c.err = store.Scan(ctx, k.Shard(key), entries.From, entries.To, func(key, value []byte) bool { return yield(key[len(prefix):], value) })
	})
	c.advance()
	return c
}

func (c *cursor) advance() { c.key, c.value, c.valid = c.next() }
