package query_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var shardOfK = keyspace.Shard("k", shards)

// largeGrain is the grain Box/k. Its only collection is so large that it is exported in three
// parts.
type largeGrain struct {
	table

	head record.Head
}

const largeEntries = 50

func newLargeGrain(keyType kind.KeyType) *largeGrain {
	g := &largeGrain{head: record.Head{Collection: kind.Collection{Name: "c", KeyType: keyType}, Generation: 7, Len: largeEntries}}
	if g.head.IsFeed() {
		g.head.Last = largeEntries
	}
	g.put(shardOfK, record.AppendStateKey(nil, "Box", "k"), []byte(kind.EntriesMark))
	value := kind.Entry{Version: 1, Value: make([]byte, 100<<10)}.Append(nil)
	for n := range uint64(largeEntries) {
		g.put(shardOfK, g.entryKey(n+1), value)
	}
	g.commit()
	return g
}

func (g *largeGrain) entryKey(n uint64) []byte {
	return kind.AppendKeyUint(record.AppendEntryPrefix(nil, "Box", "k", g.head.Generation), n)
}

func (g *largeGrain) commit() {
	g.head.Version++
	g.put(shardOfK, record.AppendHeadsKey(nil, "Box", "k"), record.AppendHeads(nil, []record.Head{g.head}))
}

// TestExportOfGrainThatChangesBetweenParts checks that a grain is marked as changed if and only if
// the export does not show the grain as it was when the first part was read.
func TestExportOfGrainThatChangesBetweenParts(t *testing.T) {
	t.Parallel()
	trim := func(n uint64) func(*largeGrain) {
		return func(g *largeGrain) {
			for seq := range n {
				delete(g.table[shardOfK], string(g.entryKey(seq+1)))
			}
			g.head.Len = largeEntries - n
			g.commit()
		}
	}
	for _, tt := range []struct {
		name    string
		keyType kind.KeyType
		change  func(*largeGrain)
		changed bool
	}{
		{"table at rest", kind.KeyUint, func(*largeGrain) {}, false},
		{"table is written", kind.KeyUint, (*largeGrain).commit, true},
		{"feed grows", "", func(g *largeGrain) {
			g.head.Len, g.head.Last = g.head.Len+1, g.head.Last+1
			g.put(shardOfK, g.entryKey(g.head.Last), kind.Entry{Version: 1}.Append(nil))
			g.commit()
		}, false},
		{"feed loses exported entries", "", trim(5), false},
		{"feed loses entries that were not exported", "", trim(30), true},
	} {
		g := newLargeGrain(tt.keyType)
		var last *quernv1.KeyRecord
		entries, parts := 0, 0
		for q := (&quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10, Parts: true}); parts == 0 || last.GetMore(); parts++ {
			out, err := newScanner(&g.table).Export(t.Context(), q)
			if err != nil || len(out.GetKeys()) != 1 {
				t.Fatalf("%s: part %d has %d keys, %v", tt.name, parts, len(out.GetKeys()), err)
			}
			last, q.After = out.GetKeys()[0], out.GetNext()
			entries += len(last.GetCollections()[0].GetEntries())
			tt.change(g)
		}
		if last.GetChanged() != tt.changed || parts < 2 || !tt.changed && entries != largeEntries {
			t.Errorf("%s: %d entries in %d parts, changed is %t", tt.name, entries, parts, last.GetChanged())
		}
	}
}

func TestExportRefusesCallersThatWouldLoseEntries(t *testing.T) {
	t.Parallel()
	s := newScanner(&newLargeGrain("").table)
	if _, err := s.Export(t.Context(), &quernv1.TransferServiceExportRequest{Limit: 10}); !errors.Is(err, failure.ConditionFailed) || !strings.Contains(err.Error(), "Box/k") {
		t.Errorf("a caller that does not know parts got %v", err)
	}
	out, err := s.Export(t.Context(), &quernv1.TransferServiceExportRequest{Limit: 10, Parts: true})
	if err != nil {
		t.Fatal(err)
	}
	// The caller's rights are checked for the kind and the prefix in its request.
	for _, q := range []*quernv1.TransferServiceExportRequest{{Kind: "Other", After: out.GetNext()}, {Prefix: "j", After: out.GetNext()}, {After: "/?"}} {
		if _, err := s.Export(t.Context(), q); !errors.Is(err, failure.InvalidField) {
			t.Errorf("%v: got %v, want INVALID_FIELD", q, err)
		}
	}
}

// A restless store adds a record to the grain Box/k after each read of the grain's state.
type restless struct {
	table

	key   func(n uint64) []byte
	reads uint64
}

func (r *restless) Read(ctx context.Context, shard uint32, keys [][]byte, found func(int, []byte)) error {
	for _, key := range keys {
		if key[0] == record.TableState {
			r.reads++
			if r.reads > 100 {
				return errors.New("the export does not give up")
			}
			defer r.put(shardOfK, r.key(r.reads), nil)
		}
	}
	return r.table.Read(ctx, shard, keys, found)
}

func TestExportOfBusyKeyEnds(t *testing.T) {
	t.Parallel()
	for name, key := range map[string]func(uint64) []byte{
		"results":  func(n uint64) []byte { return fmt.Append(record.AppendDedupPrefix(nil, "Box", "k"), n) },
		"messages": func(n uint64) []byte { return record.AppendMailKey(nil, "Box", "k", n) },
	} {
		store := &restless{key: key}
		store.put(shardOfK, key(0), nil)
		s := newScanner(nil)
		s.Records = store
		out, err := s.Export(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		r := out.GetKeys()[0]
		if n := len(r.GetAnswers()) + len(r.GetMessages()); n != int(store.reads)+1 || r.GetChanged() != (name == "messages") {
			t.Errorf("%s: %d records after %d reads of the state, changed is %t", name, n, store.reads, r.GetChanged())
		}
	}
}

func TestExportOfManyResults(t *testing.T) {
	t.Parallel()
	const results = 35_000
	var records table
	for i := range results {
		records.put(shardOfK, fmt.Append(record.AppendDedupPrefix(nil, "Box", "k"), i), nil)
	}
	seen := make(map[string]int)
	for q := (&quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10, Parts: true}); ; {
		out, err := newScanner(&records).Export(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range out.GetKeys() {
			if len(r.GetAnswers()) == results {
				t.Error("one part has all results")
			}
			for _, a := range r.GetAnswers() {
				seen[a.GetIdempotencyKey()]++
				if seen[a.GetIdempotencyKey()] > 1 {
					t.Fatalf("result %s was exported twice", a.GetIdempotencyKey())
				}
			}
		}
		q.After = out.GetNext()
		if q.GetAfter() == "" {
			break
		}
	}
	if len(seen) != results {
		t.Errorf("%d results were exported, want %d", len(seen), results)
	}
}

// TestExportOfAscendingResultsEnds checks that an export ends even if results are added faster
// than they are exported.
func TestExportOfAscendingResultsEnds(t *testing.T) {
	t.Parallel()
	const step = 12_000
	var records table
	added, exported := 0, 0
	add := func() {
		for range step {
			records.put(shardOfK, fmt.Appendf(record.AppendDedupPrefix(nil, "Box", "k"), "%0128d", added), nil)
			added++
		}
	}
	add()
	q := &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10, Parts: true}
	for parts, more := 0, true; more; parts++ {
		out, err := newScanner(&records).Export(t.Context(), q)
		if err != nil || parts == 5 {
			t.Fatalf("the export has not ended after %d parts: %v", parts, err)
		}
		r := out.GetKeys()[0]
		more, q.After, exported = r.GetMore(), out.GetNext(), exported+len(r.GetAnswers())
		if more && parts > 0 {
			add()
		}
	}
	if exported != step || added == step {
		t.Errorf("%d of %d results were exported, want the first %d", exported, added, step)
	}
}
