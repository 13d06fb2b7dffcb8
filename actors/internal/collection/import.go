package collection

import (
	"bytes"
	"errors"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Import replaces all collections of a grain with imported ones. Entries that arrive in several
// requests are staged: they are stored under generations that no head refers to yet, and are
// recorded as garbage. The sweep skips that garbage during this activation, but deletes it in a
// later one. So an import that is interrupted leaves nothing behind. Only the shard's turn may use
// an Import.
type Import struct {
	shard     *Shard
	kind, key string
	tally     kind.Tally
	// staged describes the stored entries, by collection name.
	staged map[string]*staged
	commit uint64 // the commit that writes the latest staged entries
}

// staged describes the entries that have been stored for one collection.
type staged struct {
	generation uint64 // also the number of its garbage record
	prefix     []byte
	entries    uint64
}

func (st *staged) all() record.Range {
	return record.Range{From: st.prefix, To: record.PrefixEnd(st.prefix)}
}

// NewImport starts an import into a grain.
func (s *Shard) NewImport(kind, key string) *Import { return &Import{shard: s, kind: kind, key: key} }

// count adds the entries of a record to the tally. The argument "converted" is the result of
// kind.ConvertEntries.
func (in *Import) count(r *quernv1.KeyRecord, converted [][]kind.ImportedEntry) error {
	for i, c := range r.GetCollections() {
		counted, err := in.tally.Declare(c)
		if err != nil {
			return err
		}
		for _, e := range converted[i] {
			if err := counted.Add(e.Key); err != nil {
				return err
			}
		}
	}
	return nil
}

// Stage adds the entries of a part to the next commit, and returns their size in that commit. If
// Stage fails, the import must be abandoned.
func (in *Import) Stage(r *quernv1.KeyRecord, converted [][]kind.ImportedEntry) (size int, err error) {
	if err := in.count(r, converted); err != nil {
		return 0, err
	}
	s := in.shard
	in.commit = s.commit
	if in.staged == nil {
		in.staged = make(map[string]*staged)
	}
	if s.spared == nil {
		s.spared = make(map[uint64]bool)
	}
	for i, c := range r.GetCollections() {
		st := in.staged[c.GetName()]
		if st == nil {
			st = &staged{generation: s.Next()}
			st.prefix = record.AppendEntryPrefix(nil, in.kind, in.key, st.generation)
			in.staged[c.GetName()], s.spared[st.generation] = st, true
			size += s.add(nil, record.AppendGarbageKey(nil, st.generation), nil, change{record.AppendGarbage(nil, st.all()), true})
		}
		for _, e := range converted[i] {
			size += s.add(nil, st.prefix, e.Key, change{e.Record, true})
		}
		st.entries += uint64(len(converted[i]))
	}
	return size, nil
}

// HasFeed reports whether any of the imported collections is a feed.
func (in *Import) HasFeed() bool {
	for _, c := range in.tally.Collections {
		if c.KeyType == "" {
			return true
		}
	}
	return false
}

// Filled returns the names of the imported collections that have entries.
func (in *Import) Filled() (names []string) {
	for _, c := range in.tally.Collections {
		if c.IsFilled() {
			names = append(names, c.Name)
		}
	}
	return names
}

// Stored reports whether all staged entries are in the store.
func (in *Import) Stored() bool { return in.commit <= in.shard.durable.Load() }

// Abandon hands the staged entries to the sweep, and returns the size of that change in the next
// commit.
func (in *Import) Abandon() (size int) {
	for _, st := range in.staged {
		size += in.shard.add(nil, record.AppendGarbageKey(nil, st.generation), nil, change{}) + in.shard.discard(nil, st.all())
	}
	in.staged = nil
	return size
}

// Finish checks the last part of the import, and reports whether Install would change the
// collections of g. Finish does not compare entries: if there are any entries, it assumes that they
// differ. g may be nil.
func (in *Import) Finish(g *Grain, r *quernv1.KeyRecord, converted [][]kind.ImportedEntry) (differs bool, err error) {
	if in.staged != nil && slices.ContainsFunc(converted, func(e []kind.ImportedEntry) bool { return len(e) > 0 }) {
		return false, errors.New("the last part of an upload must not have entries")
	}
	if err := in.count(r, converted); err != nil {
		return false, err
	}
	if err := in.tally.Finish(r.GetChanged()); err != nil {
		return false, err
	}
	var stored []record.Head
	if g != nil {
		stored = g.heads
	}
	imported := make([]record.Head, len(in.tally.Collections))
	for i, c := range in.tally.Collections {
		imported[i] = record.Head{Collection: c.Collection, Len: c.Len, Last: c.Last}
	}
	return record.HasEntries(imported) || !record.SameCounts(stored, imported), nil
}

// Install replaces the collections of g, and returns the size of that change in the next commit.
// Finish must have succeeded with the same r and converted. The staged entries must already be in
// the store, and g must have no writable fork.
func (in *Import) Install(g *Grain, r *quernv1.KeyRecord, converted [][]kind.ImportedEntry) (size int) {
	s := in.shard
	defer s.Cache.trim()
	if !g.listed {
		g.listed, s.changed = true, append(s.changed, g)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, old := range g.runs {
		h := &g.heads[i]
		if old != nil {
			stored := h.Stored()
			garbage, _ := stored.Entries(g.kind, g.key)
			size += s.discard(g, garbage)
			g.retire(old)
			h.Generation = 0
			h.Len = 0
			h.Version = 0
			g.runs[i] = nil
		}
		h.Needed = 0
	}
	for _, c := range in.tally.Collections {
		i := g.index(c.Name)
		if i < 0 {
			i, g.heads, g.runs = len(g.heads), append(g.heads, record.Head{}), append(g.runs, nil)
		}
		h := record.Head{Collection: c.Collection, Len: c.Len, Last: c.Last}
		switch st := in.staged[c.Name]; {
		case c.Len == 0 && h.IsFeed():
			h.Last = max(h.Last, g.heads[i].Last)
		case c.Len == 0:
		case st != nil:
			size += in.adopt(g, &h, st)
			g.runs[i] = g.newRun(h.Generation)
		default:
			h.Generation = s.Next()
			g.runs[i] = g.newRun(h.Generation)
			size += g.runs[i].fill(&h, r, converted)
		}
		if c.Needed != 0 { // Keep every imported entry. The publisher releases those that are not needed.
			h.Needed = h.First()
			h.Len = min(h.Len, h.Last-c.Trimmed)
		}
		g.heads[i] = h
	}
	return size + overhead(g.kind, g.key)*(1+len(g.heads)) + in.Abandon()
}

// adopt makes the collection h use the staged entries.
func (in *Import) adopt(g *Grain, h *record.Head, st *staged) (size int) {
	s := in.shard
	h.Generation = st.generation
	delete(in.staged, h.Name)
	if st.entries > h.Len { // the feed had a gap
		size = s.discard(g, record.Range{From: st.prefix, To: kind.AppendKeyUint(bytes.Clone(st.prefix), h.First())})
	}
	return size + s.add(g, record.AppendGarbageKey(nil, st.generation), nil, change{})
}

// fill writes the imported entries of the collection h into r, which must be a new run.
func (r *run) fill(h *record.Head, from *quernv1.KeyRecord, converted [][]kind.ImportedEntry) (size int) {
	var all []kind.ImportedEntry
	for i, c := range from.GetCollections() {
		if c.GetName() == h.Name {
			all = append(all, converted[i]...)
		}
	}
	s := r.grain.shard
	r.insert(&page{hi: kind.KeyEnd, commit: s.commit})
	for _, e := range all[uint64(len(all))-h.Len:] { // skip the entries before a gap
		r.write(e.Key, change{e.Record, true}, true)
		size += s.add(r.grain, r.prefix, e.Key, change{e.Record, true})
	}
	return size
}

// ForgetImports lets the sweep delete all staged entries, and reports whether there may be any. It
// is called after a rollback, which ends all imports. The caller must discard any Garbage that was
// read before this call.
func (s *Shard) ForgetImports() (staged bool) {
	staged, s.spared = len(s.spared) > 0, nil
	return staged
}
