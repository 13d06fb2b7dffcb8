package query_test

import (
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
	g.put(shardOfK, record.AppendHeadsKey(nil, "Box", "k"), record.AppendHeads(nil, []record.Head{g.head}))
	return g
}

func (g *largeGrain) entryKey(n uint64) []byte {
	return kind.AppendKeyUint(record.AppendEntryPrefix(nil, "Box", "k", g.head.Generation), n)
}

func TestExportOfALargeGrain(t *testing.T) {
	t.Parallel()
	for _, keyType := range []kind.KeyType{kind.KeyUint, ""} {
		g := newLargeGrain(keyType)
		var last *quernv1.KeyRecord
		entries, parts := 0, 0
		for q := (&quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10, Parts: true}); parts == 0 || last.GetMore(); parts++ {
			out, err := newScanner(&g.table).Export(t.Context(), q)
			if err != nil || len(out.GetKeys()) != 1 {
				t.Fatalf("keys of type %q: part %d has %d keys, %v", keyType, parts, len(out.GetKeys()), err)
			}
			last, q.After = out.GetKeys()[0], out.GetNext()
			entries += len(last.GetCollections()[0].GetEntries())
		}
		if parts != 3 || entries != largeEntries {
			t.Errorf("keys of type %q: %d entries in %d parts", keyType, entries, parts)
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

func TestExportErasesTheResultsOfAnUnfinishedPurge(t *testing.T) {
	t.Parallel()
	result, err := (&record.Result{At: 1, Refusal: failure.New(failure.Refused, "a secret")}).Encode()
	if err != nil {
		t.Fatal(err)
	}
	var records table
	records.put(shardOfK, append(record.AppendDedupPrefix(nil, "Box", "k"), "once"...), result)
	for _, purged := range []bool{false, true} {
		if purged {
			records.put(shardOfK, record.PurgeMark("Box", "k"), nil)
		}
		out, err := newScanner(&records).Export(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10})
		if text := out.String(); err != nil || !strings.Contains(text, "once") || strings.Contains(text, "secret") == purged {
			t.Errorf("purged is %t: got %s, %v", purged, text, err)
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

func TestExportOfMessagesKeepsToTheBudget(t *testing.T) {
	t.Parallel()
	const messages = 1000
	var records table
	for i := range uint64(messages) {
		records.put(shardOfK, record.AppendMailKey(nil, "Box", "k", record.MarkCount+i), nil)
	}
	s, q := newScanner(&records), &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10}
	s.MemoryBudget = 1 << 20
	if out, err := s.Export(t.Context(), q); err != nil || len(out.GetKeys()) != 1 || len(out.GetKeys()[0].GetMessages()) != messages {
		t.Fatalf("within the budget: got %d keys, %v", len(out.GetKeys()), err)
	}
	s.MemoryBudget = 64 << 10
	if _, err := s.Export(t.Context(), q); !errors.Is(err, failure.Limit) || !strings.Contains(err.Error(), "memory budget") {
		t.Errorf("beyond the budget: got %v", err)
	}
}
