package inspect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

const testShards = 4

// fakeNode is a Node without shards. Its acknowledged writes reach the store only in AwaitCommits.
type fakeNode struct {
	t            *testing.T
	store        *faultstore.Store
	acknowledged []storage.Batch
	unrecorded   Unrecorded
	stopping     bool
	rebuilds     error // the result of AwaitRebuilds
	underway     bool  // as in LocalMessages
}

func newNode(t *testing.T, durable bool) *fakeNode {
	t.Helper()
	n := &fakeNode{t: t, store: faultstore.WrapAs(memory.New(testShards), durable)}
	for shard := range uint32(testShards) {
		if _, err := n.store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func (n *fakeNode) Stopping() bool                                    { return n.stopping }
func (n *fakeNode) AwaitRebuilds(context.Context, kind.Indexer) error { return n.rebuilds }
func (n *fakeNode) LocalMessages() (int64, bool)                      { return 0, n.underway }
func (*fakeNode) HighestEpoch() uint64                                { return 1 }
func (*fakeNode) LoadGrain(context.Context, string, string)           {}

func (*fakeNode) ResolveHold(context.Context, string, string, *storev1.Hold) (bool, error) {
	return false, nil
}

func (n *fakeNode) AwaitCommits(ctx context.Context) error {
	for _, batch := range n.acknowledged {
		if verdict := n.store.Commit(ctx, []storage.Batch{batch})[0]; verdict.Err != nil {
			return verdict.Err
		}
	}
	n.acknowledged = nil
	return nil
}

// write acknowledges records in the shard of a key. A durable store has them at once.
func (n *fakeNode) write(key string, records ...storage.Record) {
	n.t.Helper()
	batch := storage.Batch{Shard: keyspace.Shard(key, testShards), Epoch: 1, Records: records}
	n.acknowledged = append(n.acknowledged, batch)
	if !n.store.Info().Durable {
		return
	}
	if err := n.AwaitCommits(n.t.Context()); err != nil {
		n.t.Fatal(err)
	}
}

// writeState acknowledges the state of a Till.
func (n *fakeNode) writeState(key string) {
	n.t.Helper()
	const versionOne = "\x08\x01"
	n.write(key, storage.Record{Key: record.AppendStateKey(nil, "Till", key), Value: []byte(versionOne)})
}

// inspector returns an Inspector for a program whose kind Till has the state S.
func inspector[S any](n *fakeNode) *Inspector {
	n.t.Helper()
	touch := func(*S, *grains.Turn, int) (int, error) { return 0, nil }
	till := grains.New("Till", grains.OnWrite(grains.Write[int, int]("Till", "Touch"), touch))
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{till})
	if err != nil {
		n.t.Fatal(err)
	}
	kinds, err := catalog.New("", engines)
	if err != nil {
		n.t.Fatal(err)
	}
	return New(Config{
		Node: n, Kinds: &kinds, Store: n.store, Unrecorded: &n.unrecorded,
		Retention: time.Hour, DecodeTimeout: time.Minute, Log: slog.New(slog.DiscardHandler),
	})
}

type (
	cents struct{ Cents int }
	words struct{ Cents string }
)

func TestListSeesAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	n := newNode(t, false)
	want := []string{"a", "b", "c", "d", "e"}
	for _, key := range want {
		n.writeState(key)
	}
	var got []string
	query := &query.Query{Kind: "Till", Most: 10}
	_, err := inspector[cents](n).ListKeys(t.Context(), query, func(key string, _ proto.Message) {
		got = append(got, key)
	})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

// TestNoAnswerWithoutTheRecords checks that no question gets an empty answer instead of an error.
func TestNoAnswerWithoutTheRecords(t *testing.T) {
	t.Parallel()
	n := newNode(t, true)
	n.store.OnRead(func(faultstore.Read) error { return faultstore.ErrInjected })
	n.store.OnScan(func(faultstore.Scan) error { return faultstore.ErrInjected })
	ins := inspector[cents](n)
	ctx := t.Context()
	for _, want := range []failure.Reason{failure.StoreUnavailable, failure.Stopping} {
		n.stopping = want == failure.Stopping
		for name, err := range map[string]error{
			"list":     errorOf(ins.ListKeys(ctx, &query.Query{Kind: "Till", Most: 1}, nil)),
			"export":   errorOf(ins.ExportKeys(ctx, &quernv1.TransferServiceExportRequest{Kind: "Till", Limit: 1})),
			"outcome":  errorOf(ins.Outcome(ctx, "Till", "a", "once")),
			"passes":   errorOf(ins.Passes(ctx, "Till")),
			"count":    errorOf(ins.CountVersions(ctx, &quernv1.MaintenanceServiceCountVersionsRequest{Kind: "Till"})),
			"failed":   errorOf(ins.ListFailed(ctx, &quernv1.MessageServiceListRequest{Limit: 1})),
			"sessions": errorOf(ins.SessionsWithResults(ctx, func(uint32) bool { return true })),
		} {
			if !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", name, err, want)
			}
		}
	}
}

func TestNoAnswerBeforeAPurgeIsRepeated(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, true)
		n.write("a", storage.Record{Key: record.RepeatMark(record.PurgeMark("Till", "a"))})
		ins := inspector[cents](n)
		ctx := t.Context()
		for name, err := range map[string]error{
			"list":    errorOf(ins.ListKeys(ctx, &query.Query{Kind: "Till", Most: 1}, nil)),
			"entries": errorOf(ins.ListEntries(ctx, "Till", "a", new(quernv1.EntryQuery))),
			"export":  errorOf(ins.ExportKeys(ctx, &quernv1.TransferServiceExportRequest{Kind: "Till", Limit: 1})),
			"compare": errorOf(ins.CompareKeys(ctx, &quernv1.TransferServiceCompareRequest{Kind: "Till", Epoch: 1})),
			"outcome": errorOf(ins.Outcome(ctx, "Till", "a", "once")),
			"find":    errorOf(ins.FindGrains(ctx, &quernv1.KeyServiceFindRequest{Kind: "Till"})),
			"total":   errorOf(ins.TotalGrains(ctx, &quernv1.KeyServiceTotalRequest{Kind: "Till"})),
			"changes": errorOf(ins.ListChanges(ctx, &quernv1.KeyServiceChangesRequest{Kind: "Till"})),
			"failed":  errorOf(ins.ListFailed(ctx, &quernv1.MessageServiceListRequest{Limit: 1})),
		} {
			if !errors.Is(err, failure.StoreUnavailable) {
				t.Errorf("%s: got %v, want STORE_UNAVAILABLE", name, err)
			}
		}
	})
}

func errorOf[T any](_ T, err error) error { return err }

func TestQueryWaitsForRebuilds(t *testing.T) {
	t.Parallel()
	n := newNode(t, true)
	n.rebuilds = faultstore.ErrInjected
	_, err := inspector[cents](n).FindGrains(t.Context(), &quernv1.KeyServiceFindRequest{Kind: "Till", Index: "cents"})
	if !errors.Is(err, failure.StoreUnavailable) {
		t.Errorf("got %v, want STORE_UNAVAILABLE", err)
	}
}

// TestStuckMessagesInPages reads pages that end within a shard.
func TestStuckMessagesInPages(t *testing.T) {
	t.Parallel()
	n := newNode(t, true)
	var want []string
	for i := range uint64(20) {
		key := fmt.Sprintf("k%02d", i)
		msg := &storev1.MessageRecord{Kind: "Till", Key: key, NextAtMs: 1, Failure: "no", Failures: uint32(i % 5)}
		if msg.GetFailures() >= record.KeepsFailing {
			want = append(want, key)
		}
		value, _ := proto.Marshal(msg)
		n.write(key, storage.Record{Key: record.AppendMailKey(nil, "Till", key, i), Value: value})
	}
	ins := inspector[cents](n)
	var got []string
	for in := (&quernv1.MessageServiceListRequest{Limit: 3}); ; {
		page, err := ins.ListStuck(t.Context(), in, func() []*quernv1.StuckInboxes { return nil })
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range page.GetMessages() {
			got = append(got, m.GetRef().GetKey())
		}
		in.After = page.GetNext()
		if in.GetAfter() == "" {
			break
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// recordTypes checks a program that must pass, and stores its records as a shard would.
func recordTypes[S any](n *fakeNode) {
	n.t.Helper()
	conflicts, err := inspector[S](n).CheckTypes(n.t.Context(), "first", false)
	records := n.unrecorded.Take()
	if conflicts != nil || err != nil || records == nil {
		n.t.Fatalf("got conflicts %v, error %v and records %v", conflicts, err, records)
	}
	n.write("any", *records...)
}

func TestTypeConflictNeedsStoredValues(t *testing.T) {
	t.Parallel()
	n := newNode(t, true)
	recordTypes[cents](n)
	conflicts, err := inspector[words](n).CheckTypes(t.Context(), "second", false)
	if conflicts != nil || err != nil {
		t.Errorf("without a state: got conflicts %v and error %v", conflicts, err)
	}
	n.writeState("a")
	conflicts, err = inspector[words](n).CheckTypes(t.Context(), "second", false)
	if conflicts == nil || !strings.Contains(conflicts.Error(), "Cents") || err != nil {
		t.Errorf("with a state: got conflicts %v and error %v", conflicts, err)
	}
}

// TestTypeCheckWithoutAShard checks that only a build that has passed before may start unchecked.
func TestTypeCheckWithoutAShard(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, true)
		recordTypes[cents](n)
		broken := (keyspace.Shard("any", testShards) + 1) % testShards
		n.store.OnScan(func(scan faultstore.Scan) error {
			if scan.Shard == broken {
				return faultstore.ErrInjected
			}
			return scan.Do()
		})
		if _, err := inspector[cents](n).CheckTypes(t.Context(), "first", false); err != nil {
			t.Errorf("the known build: %v", err)
		}
		if _, err := inspector[cents](n).CheckTypes(t.Context(), "second", false); err == nil {
			t.Error("a new build has passed")
		}
		if n.unrecorded.Take() != nil {
			t.Error("an incomplete check has left records")
		}

		time.AfterFunc(typesTimeout/2, func() { n.store.OnScan(nil) })
		_, err := inspector[cents](n).CheckTypes(t.Context(), "second", false)
		if err != nil || n.unrecorded.Take() == nil {
			t.Errorf("the check has not waited for the store: %v", err)
		}
	})
}

// TestAwaitSweepsIgnoresLaterGarbage checks that a busy shard cannot keep an erasure waiting forever.
func TestAwaitSweepsIgnoresLaterGarbage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, true)
		earlier := []byte{record.TableGarbage, 1}
		n.write("a", storage.Record{Key: earlier, Value: []byte{1}})
		done := make(chan error, 1)
		ins := inspector[cents](n)
		go func() { done <- ins.AwaitSweeps(t.Context()) }()
		time.Sleep(time.Minute)
		if len(done) > 0 {
			t.Fatalf("returned %v before the sweep", <-done)
		}
		later := storage.Record{Key: []byte{record.TableGarbage, 2}, Value: []byte{1}}
		n.write("a", storage.Record{Key: earlier, Delete: true}, later)
		time.Sleep(time.Minute)
		if len(done) == 0 {
			t.Fatal("still waits after the sweep")
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
