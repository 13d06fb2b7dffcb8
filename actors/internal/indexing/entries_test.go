package indexing_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/indexing"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// grain is the grain K/k, whose changes are numbered from 1.
type grain struct {
	indexing.Entries

	t    *testing.T
	last uint64
}

func entries(values ...string) (all kind.IndexEntries) {
	for _, v := range values {
		all = all.With([]byte(v))
	}
	return all
}

func (g *grain) turn(found kind.Listing) {
	if e, differs := g.WithEntries(&found, true, func() int64 { return 1000 }); differs {
		g.Want(e, "k")
	}
}

func (g *grain) commit(want ...storage.Record) {
	g.t.Helper()
	g.Seal(func() uint64 {
		g.last++
		return g.last
	})
	var f commit.Buffer
	g.Encode(&f, kind.Address{Kind: "K", Key: "k"})
	same := func(a, b storage.Record) bool { return bytes.Equal(a.Key, b.Key) && a.Delete == b.Delete }
	if !slices.EqualFunc(f.Records, want, same) {
		g.t.Errorf("the commit has %v, want %v", f.Records, want)
	}
}

const add, remove = false, true

func entry(value string, removed bool) storage.Record {
	return storage.Record{Key: record.AppendIndexKey(nil, "K", []byte(value), "k"), Delete: removed}
}

func change(number uint64, removed bool) storage.Record {
	return storage.Record{Key: record.AppendChangeKey(nil, "K", number, "k"), Delete: removed}
}

func TestACommitWritesTheDifference(t *testing.T) {
	t.Parallel()
	g := &grain{t: t}
	g.turn(kind.Listing{Entries: entries("a", "b")})
	g.commit(entry("a", add), entry("b", add))
	g.turn(kind.Listing{Entries: entries("x")})
	g.turn(kind.Listing{Entries: entries("b", "c")})
	g.commit(entry("c", add), entry("a", remove))
	g.commit()
}

func TestAGrainStaysTracked(t *testing.T) {
	t.Parallel()
	g := &grain{t: t}
	g.turn(kind.Listing{Tracked: true})
	g.turn(kind.Listing{Tracked: true})
	g.commit(change(1, add))
	g.turn(kind.Listing{Empty: true})
	g.commit(change(2, add), change(1, remove))
	if got, want := g.Expires(), 1000+query.DeletionsKept.Milliseconds(); got != want {
		t.Errorf("the deletion expires at %d, want %d", got, want)
	}
}

func TestAHoldPromisesItsEntries(t *testing.T) {
	t.Parallel()
	g := &grain{Entries: *indexing.NewEntries(record.StateHeader{Entries: entries("a")}), t: t}
	hold := &storev1.Hold{Effects: &storev1.Effects{Listing: &storev1.Listing{Entries: entries("a", "b")}}}
	g.Want(g.WithHold(hold, []byte("hold")), "k")
	held := string(kind.AppendIndexName(nil, kind.Held)) + string(make([]byte, 8))
	g.commit(entry("b", add), entry(held, add))
	g.Want(g.WithHold(nil, nil), "k")
	g.commit(entry("b", remove), entry(held, remove))

	hold.Effects.Listing.Entries = entries("a") // a total need not know of this hold
	g.Want(g.WithHold(hold, []byte("hold")), "k")
	g.commit()
}
