package states

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// This file has the stored form of merged orders; see "Merged orders" in doc.go.

// kindMerged is followed by the escaped key of a record, by keyEnd, and by the record's shard. The value is empty. These keys
// sort after all records, because a checkpoint writes them last.
const kindMerged = 'u'

// Each zero byte of a key is followed by escapedZero, so that keyEnd sorts before every continuation of the key.
const (
	escapedZero = 0xff
	keyEnd      = "\x00\x01"
	shardBytes  = 2
)

var (
	// metaMerged has a storedOrders, unless there are no orders.
	metaMerged = []byte{kindMeta, 'q'}
	// metaMaintained has the value of metaOpened from the last opening by a release that maintains orders.
	metaMaintained = []byte{kindMeta, 'n'}
)

// appendMergedBound appends the Pebble key that separates the entries of lower keys from those of the given and higher keys.
func appendMergedBound(b, key []byte) []byte {
	b = append(b, kindMerged)
	for {
		zero := bytes.IndexByte(key, 0)
		if zero < 0 {
			return append(b, key...)
		}
		b = append(append(b, key[:zero+1]...), escapedZero)
		key = key[zero+1:]
	}
}

func appendMergedKey(b []byte, shard uint32, key []byte) []byte {
	return binary.BigEndian.AppendUint16(append(appendMergedBound(b, key), keyEnd...), uint16(shard))
}

// parseMergedKey reverses appendMergedKey, and appends the record's key to b.
func parseMergedKey(b, stored []byte) (key []byte, shard uint32) {
	end := len(stored) - shardBytes
	for i := 1; i < end-len(keyEnd); i++ {
		b = append(b, stored[i])
		if stored[i] == 0 {
			i++
		}
	}
	return b, uint32(binary.BigEndian.Uint16(stored[end:]))
}

// prefixEnd returns the lowest key above all keys with a prefix, or nil if there is none.
func prefixEnd(prefix []byte) []byte {
	for i, b := range slices.Backward(prefix) {
		if b != 0xff {
			return append(bytes.Clone(prefix[:i]), b+1)
		}
	}
	return nil
}

// mergedOrder lists the keys of all shards that have a prefix. DB.writing guards the fields that can change.
//
// Invariant: unless a tail has a key, the order has that key only if Pebble has its record. It has all such keys below Next.
type mergedOrder struct {
	Prefix []byte `json:"prefix"`
	// Next is the Pebble key of the record with which the build continues. It is nil if the order is complete.
	Next []byte `json:"next,omitempty"`
	// SavedAt is the Unix time in milliseconds at which the list was stored. Release 0.9.0 keeps the order for 40 days from then.
	SavedAt int64 `json:"read"`
	// CheckedAt is the Unix time in milliseconds of the last whole check or build.
	CheckedAt int64 `json:"checked"`
}

func (o *mergedOrder) building() bool { return o.Next != nil }

// storedOrders is the JSON value of metaMerged.
type storedOrders struct {
	// Position is the value of metaPosition for which the orders hold.
	Position []byte         `json:"position"`
	Orders   []*mergedOrder `json:"orders"`
}

// completeOrders has orders by their prefixes. It never changes.
type completeOrders map[string]*mergedOrder

// mergedOrders is a DB's list of its orders.
type mergedOrders struct {
	// all is guarded by DB.writing. It is sorted by the prefixes, none of which begins with another.
	all []*mergedOrder
	// position is the value of metaPosition in Pebble. It is guarded by DB.writing.
	position []byte
	// complete has an order only while Pebble has all its entries.
	complete atomic.Pointer[completeOrders]
	// voided is set if Pin has deleted the orders of an earlier opening.
	voided bool
	// restarted buffers the signal that a complete order must be built again.
	restarted chan struct{}
}

// publish shows the complete orders to later snapshots.
func (m *mergedOrders) publish() {
	complete := make(completeOrders)
	for _, o := range m.all {
		if !o.building() {
			complete[string(o.Prefix)] = o
		}
	}
	m.complete.Store(&complete)
}

// lists reports whether a key belongs to an order. DB.writing must be held.
func (m *mergedOrders) lists(key []byte) bool {
	return slices.ContainsFunc(m.all, func(o *mergedOrder) bool { return bytes.HasPrefix(key, o.Prefix) })
}

// addTo adds the list to a batch, after which Pebble has the given value of metaPosition. DB.writing must be held.
func (m *mergedOrders) addTo(batch *pebble.Batch, position []byte) error {
	for _, o := range m.all {
		o.SavedAt = time.Now().UnixMilli()
	}
	value, _ := json.Marshal(storedOrders{Position: position, Orders: m.all}) // it has only bytes and numbers
	return batch.Set(metaMerged, value, nil)
}

// collect adds those of a shard's sorted items that belong to an order to that order's list. DB.writing must be held.
func (m *mergedOrders) collect(lists [][]Item, items []Item, shard uint32) {
	for n, o := range m.all {
		i, _ := slices.BinarySearchFunc(items, o.Prefix, func(it Item, key []byte) int { return bytes.Compare(it.Key, key) })
		for ; i < len(items) && bytes.HasPrefix(items[i].Key, o.Prefix); i++ {
			lists[n] = append(lists[n], Item{Key: items[i].Key, Deleted: items[i].Deleted, shard: shard})
		}
	}
}

// writeListed writes the entries for the lists of collect, in the order of their keys.
func (w *stateWriter) writeListed(lists [][]Item) error {
	for _, items := range lists {
		sortItems(items)
		for i := range items {
			w.key = appendMergedKey(w.key[:0], items[i].shard, items[i].Key)
			if err := w.write(&items[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// inheritOrders adopts the stored orders if they have been maintained since they were built. Otherwise it adds their
// deletion to a batch. opened is the value of metaOpened before this opening.
func (d *DB) inheritOrders(batch *pebble.Batch, opened []byte) error {
	position, err := d.meta(metaPosition)
	if err != nil {
		return err
	}
	d.merged.position = position
	value, err := d.meta(metaMerged)
	if value == nil || err != nil {
		return err
	}
	maintained, err := d.meta(metaMaintained)
	if err != nil {
		return err
	}
	var stored storedOrders
	readable := json.Unmarshal(value, &stored) == nil && !slices.Contains(stored.Orders, nil)
	if readable && bytes.Equal(stored.Position, position) && bytes.Equal(maintained, opened) && !d.o.Archive {
		d.merged.all = stored.Orders
		return nil
	}
	d.merged.voided = true
	return errors.Join(batch.Delete(metaMerged, nil), batch.DeleteRange([]byte{kindMerged}, []byte{kindMerged + 1}, nil))
}

// addOrders adds the orders that the options have and the database lacks. It stores the list through a batch.
func (d *DB) addOrders(batch *pebble.Batch) error {
	m := d.merged
	inherited := len(m.all)
	for _, prefix := range d.o.Orders {
		if slices.ContainsFunc(m.all, func(o *mergedOrder) bool { return bytes.Equal(o.Prefix, prefix) }) {
			continue
		}
		o := &mergedOrder{Prefix: prefix, CheckedAt: time.Now().UnixMilli()}
		if !d.lacksPrefix(prefix) {
			o.Next = appendStateKey(nil, 0, prefix)
		}
		m.all = append(m.all, o)
	}
	slices.SortFunc(m.all, func(a, b *mergedOrder) int { return bytes.Compare(a.Prefix, b.Prefix) })
	m.publish()
	if len(m.all) == inherited {
		return nil
	}
	return m.addTo(batch, m.position)
}

// lacksPrefix reports whether Pebble certainly has no record with a prefix. It ignores errors, because a damaged table must
// not prevent an opening. The build reports them.
func (d *DB) lacksPrefix(prefix []byte) bool {
	it, err := d.pebble.NewIter(&pebble.IterOptions{UpperBound: []byte{kindState + 1}})
	if err != nil {
		return false
	}
	found := false
	for shard := uint32(0); !found && it.SeekGE(appendStateKey(nil, shard, prefix)); {
		at, key, _, _ := ParseKey(it.Key())
		found = bytes.HasPrefix(key, prefix)
		shard = max(shard+1, at)
	}
	return it.Close() == nil && !found
}

// meta returns the value of a Pebble key, or nil.
func (d *DB) meta(key []byte) (value []byte, err error) {
	err = d.get(key, 0, func(_ int, found []byte) { value = append([]byte{}, found...) })
	return value, err
}
