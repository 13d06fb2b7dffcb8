package segments

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// unclearStore holds back its first commits, as a broken connection can.
type unclearStore struct {
	storage.Store

	failures int
	held     []storage.Batch
}

func (s *unclearStore) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	if s.failures == 0 {
		return s.Store.Commit(ctx, batches)
	}
	s.failures--
	s.held = slices.Clone(batches)
	return slices.Repeat([]storage.Verdict{{Status: storage.Unclear, Err: errDown}}, len(batches))
}

func TestReplayerRepeatsUnclearCommits(t *testing.T) {
	t.Parallel()
	for failures, want := range map[int]error{replayTries - 1: nil, replayTries: errDown} {
		ctx, key := t.Context(), []byte("k")
		store := &unclearStore{Store: memory.NewIn([16]byte{1}, 2), failures: failures}
		r, err := NewReplayer(ctx, store)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(r.Put(ctx, 1, storage.Record{Key: key, Value: key}), r.Flush(ctx)); !errors.Is(err, want) {
			t.Fatalf("after %d failures: got %v, want %v", failures, err, want)
		}
		if want != nil {
			continue
		}
		var got string
		if err := store.Read(ctx, 1, [][]byte{key}, func(_ int, value []byte) { got = string(value) }); err != nil || got != "k" {
			t.Errorf("read %q, %v", got, err)
		}
		if v := store.Commit(ctx, store.held); v[0].Status != storage.Fenced {
			t.Errorf("a late commit got %v, want it fenced", v[0])
		}
	}
}
