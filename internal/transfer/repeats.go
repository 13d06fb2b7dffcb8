package transfer

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"slices"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// keyOrder detects whether a file may contain a key twice. An unedited export contains no
// duplicates, because an export lists one kind after another, each in key order. Only files in
// another order need the duplicate check, which uses memory for every key.
type keyOrder struct {
	kinds   []string // in order of first appearance
	first   string   // the first key
	last    string
	current string // the kind of the last key
	broken  bool
}

func (o *keyOrder) add(kind, key string) {
	switch {
	case kind == o.current:
		o.broken = o.broken || key <= o.last
	case slices.Contains(o.kinds, kind):
		o.broken = true
	default:
		o.kinds = append(o.kinds, kind)
	}
	o.first = cmp.Or(o.first, key)
	o.current = kind
	o.last = key
}

// kindAndKey identifies a grain.
type kindAndKey struct{ kind, key string }

func skipPiece(string, int, *quernv1.KeyRecord) error { return nil }

// contentOf returns the bytes by which repeats of a key are compared. Collections may be too large
// to compare, so a key that has collections counts as different from every repeat.
func (i *Importer) contentOf(of string, record *quernv1.KeyRecord) []byte {
	if record.Collections != nil {
		return fmt.Appendf(nil, "key %d of the file", i.number)
	}
	if of == handles.KindCounter || of == handles.KindMap || of == handles.KindLock {
		return record.GetState()
	}
	return kind.CanonicalState(record.GetState())
}

// checkRepeats returns an error if two lines have different states for the same key. The check
// compares hashes, which take 16 bytes per line, and rereads the file only to find the line
// numbers for the error.
func (i *Importer) checkRepeats(ctx context.Context) error {
	type hashes struct{ key, state uint64 }
	seed := maphash.MakeSeed()
	all := make([]hashes, 0, i.found.Total())
	err := i.each(ctx, "checked", skipPiece, func(kind string, _ int, record *quernv1.KeyRecord) error {
		all = append(all, hashes{maphash.Comparable(seed, kindAndKey{kind, record.GetKey()}), maphash.Bytes(seed, i.contentOf(kind, record))})
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(all, func(a, b hashes) int { return cmp.Compare(a.key, b.key) })
	const enough = 8 // keep several candidates, in case the hashes of two keys collide
	var suspects []uint64
	for n := 1; n < len(all) && len(suspects) < enough; n++ {
		if all[n].key == all[n-1].key && all[n].state != all[n-1].state {
			suspects = append(suspects, all[n].key)
		}
	}
	if suspects == nil {
		return nil
	}
	return i.findRepeat(ctx, func(name kindAndKey) bool { return slices.Contains(suspects, maphash.Comparable(seed, name)) })
}

// findRepeat returns an error for the first line that contradicts an earlier line with the same
// key. It checks only the keys for which the given function returns true.
func (i *Importer) findRepeat(ctx context.Context, suspect func(kindAndKey) bool) error {
	type occurrence struct {
		line  int
		state []byte
	}
	seen := make(map[kindAndKey]occurrence)
	return i.each(ctx, "checked", skipPiece, func(kind string, line int, record *quernv1.KeyRecord) error {
		name := kindAndKey{kind, record.GetKey()}
		switch earlier, ok := seen[name]; {
		case !ok && suspect(name):
			seen[name] = occurrence{line, i.contentOf(kind, record)}
		case ok && record.Collections != nil:
			return fmt.Errorf("lines %d and %d both hold %s %q, which has collections; with %s, the last line wins", earlier.line, line, kind, name.key, i.Overwrite.Name)
		case ok && !bytes.Equal(earlier.state, i.contentOf(kind, record)):
			return fmt.Errorf("lines %d and %d have different contents for %s %q; with %s, the last line wins", earlier.line, line, kind, name.key, i.Overwrite.Name)
		}
		return nil
	})
}
