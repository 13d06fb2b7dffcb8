package query

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// compareEntries compares the collections in a dry run with the stored ones, and sets
// in.HasEntries and in.EntriesDiffer. If more parts of the key follow, only the entries of this
// part are compared. The first result is the reason why the import would fail, and the second is
// an error from reading the store.
func (s *Scanner) compareEntries(ctx context.Context, shard uint32, k Kind, in *kind.Import, storedHeads []byte) (rejected, err error) {
	heads, rejected := record.DecodeHeads(storedHeads)
	if rejected != nil {
		return undecodable(k.Name(), in.GetKey(), rejected), nil
	}
	converted, rejected := kind.ConvertEntries(k.Kind, in.KeyRecord)
	if rejected != nil {
		return rejected, nil
	}
	imported := make([]record.Head, len(in.GetCollections()))
	for i, c := range in.GetCollections() {
		imported[i] = record.Head{Collection: kind.Collection{Name: c.GetName(), KeyType: kind.KeyType(c.GetKeyType())}, Len: c.GetLen(), Last: c.GetLast()}
	}
	in.HasEntries, in.EntriesDiffer = record.HasEntries(heads), !in.GetMore() && !record.SameCounts(heads, imported)
	for i, entries := range converted {
		if len(entries) == 0 || in.EntriesDiffer {
			continue
		}
		at := slices.IndexFunc(heads, func(h record.Head) bool { return h.Collection == imported[i].Collection })
		if at < 0 {
			in.EntriesDiffer = true
			break
		}
		keys, same := make([][]byte, len(entries)), 0
		for n, e := range entries {
			keys[n] = append(record.AppendEntryPrefix(nil, k.Name(), in.GetKey(), heads[at].Generation), e.Key...)
		}
		err := s.Records.Read(ctx, shard, keys, func(n int, value []byte) {
			if kind.SameEntry(value, entries[n].Record) {
				same++
			}
		})
		if err != nil {
			return nil, err
		}
		in.EntriesDiffer = same < len(entries)
	}
	return nil, nil
}
