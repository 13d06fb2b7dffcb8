package collection

import (
	"slices"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Changes returns a copy of the changes of the Tx, or nil if there are none, so that [Tx.Restore] can
// repeat them later. Until then, the grain's collections must not change, and no snapshot may begin. The
// copy lacks the previous values, so Changes gives those to the open snapshots now.
func (tx *Tx) Changes() *storev1.CollectionChanges {
	if !tx.Changed() {
		return nil
	}
	p := &tx.publishing
	all := &storev1.CollectionChanges{Due: slices.Clone(p.Due), Started: p.Started, Ended: p.Ended, Why: p.Why}
	tx.lock()
	defer tx.unlock()
	for _, v := range tx.views {
		if v.changed {
			all.Changes = append(all.Changes, v.changes())
		}
	}
	return all
}

// changes requires the grain's mutex.
func (v *view) changes() *storev1.CollectionChange {
	h := &v.head
	c := &storev1.CollectionChange{Name: h.Name, KeyType: string(h.KeyType), Len: h.Len, Last: h.Last, Needed: h.Needed, Cleared: v.cleared}
	if v.overlay == nil {
		return c
	}
	entries := make([]storev1.EntryChange, v.overlay.Len())
	c.Entries = make([]*storev1.EntryChange, 0, len(entries))
	v.overlay.AscendFunc(btreemap.Min[[]byte](), btreemap.Max[[]byte](), func(key []byte, o override) bool {
		if !o.exists && !o.was.exists {
			return true
		}
		if v.run != nil && !v.cleared && !h.IsFeed() {
			v.tx.grain.preserve(v.run, key, o.was)
		}
		both := slices.Concat(key, o.value)
		e := &entries[len(c.GetEntries())]
		e.Key = slices.Clip(both[:len(key)])
		e.Value = both[len(key):]
		e.Deleted = !o.exists
		c.Entries = append(c.Entries, e)
		return true
	})
	return c
}

// Restore gives a Tx that has just begun the result of [Tx.Changes], which it retains. It reads no entries.
func (tx *Tx) Restore(all *storev1.CollectionChanges) {
	tx.publishing = kind.Publishing{Due: slices.Clone(all.GetDue()), Started: all.GetStarted(), Ended: all.GetEnded(), Why: all.GetWhy()}
	for _, c := range all.GetChanges() {
		v := tx.view(c.GetName())
		v.head.Apply(c)
		v.cleared, v.changed = c.GetCleared(), true
		for _, e := range c.GetEntries() {
			v.override(e.GetKey(), override{change: change{e.GetValue(), !e.GetDeleted()}, was: change{exists: e.GetDeleted()}})
		}
	}
}

// Show is like [Tx.Restore] for a Tx that only reads. The Tx sees the changes, but has none to apply.
func (tx *Tx) Show(all *storev1.CollectionChanges) {
	tx.Restore(all)
	tx.publishing = kind.Publishing{}
	for _, v := range tx.views {
		v.changed = false
	}
}
