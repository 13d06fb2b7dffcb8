package replicated

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/storagetest"
)

// readerRig is a group on data directories, whose first replica makes all commits.
type readerRig struct {
	*testing.T

	stores []*Store
}

func withReaders(t *testing.T, voters []uint64, test func(r *readerRig)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, n := &readerRig{T: t}, newNetwork()
		for _, id := range voters {
			d := newDirHardware(t, identity{[16]byte{1}, id, storagetest.Shards}, voters...).open(t)
			s := n.open(t, d, Options{Logger: logger(), Tick: 100 * time.Millisecond, Patience: time.Minute})
			t.Cleanup(func() { _ = s.Close(context.Background()) })
			r.stores = append(r.stores, s)
		}
		r.raise(storage.Raise{Shard: 1, Epoch: 1}, storage.Raise{Shard: 2, Epoch: 5})
		test(r)
	})
}

func (r *readerRig) raise(requests ...storage.Raise) {
	r.Helper()
	if _, err := r.stores[0].Raise(r.Context(), requests); err != nil {
		r.Fatal(err)
	}
}

func keyBatch(shard uint32, epoch uint64, key string, size int) storage.Batch {
	return storage.Batch{Shard: shard, Epoch: epoch, Records: []storage.Record{{Key: []byte(key), Value: make([]byte, size)}}}
}

// fill makes commits of 64 KiB, which is the size of a tail and of a file, and returns their keys.
func (r *readerRig) fill(commits int) (keys []string) {
	r.Helper()
	for i := range commits {
		keys = append(keys, fmt.Sprint(i))
		if v := r.stores[0].Commit(r.Context(), []storage.Batch{keyBatch(1, 1, keys[i], 64<<10)})[0]; v.Status != storage.Done {
			r.Fatal(v)
		}
		synctest.Wait()
	}
	return keys
}

func (r *readerRig) end(s *Store) storage.Position {
	r.Helper()
	end, err := s.LogEnd(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	return end
}

// read returns the first key of each batch after a position. The replicas take turns to read one commit.
func (r *readerRig) read(at storage.Position) (keys []string, _ storage.Position, err error) {
	for turn, more := 0, true; more && err == nil; turn++ {
		s := r.stores[turn%len(r.stores)]
		r.end(s)
		more = false
		at, err = s.ReadLog(r.Context(), at, func(_ uint64, batches []byte) bool {
			for len(batches) > 0 {
				var b payload.Batch
				b, batches, _ = payload.CutBatch(batches)
				key, _, _, _, _ := payload.DecodeRecord(b.Entry[payload.BatchHeaderSize:])
				keys = append(keys, string(key))
			}
			more = true
			return false
		})
	}
	return keys, at, err
}

// TestLogOmitsFencedBatches also checks that any replica continues from the position of any other.
func TestLogOmitsFencedBatches(t *testing.T) {
	withReaders(t, []uint64{1, 2, 3}, func(r *readerRig) {
		from := r.end(r.stores[1])
		commit := func(batches ...storage.Batch) { r.stores[0].Commit(r.Context(), batches) }
		commit(keyBatch(1, 1, "a", 1), keyBatch(2, 4, "fenced before the position", 1))
		r.raise(storage.Raise{Shard: 1, Epoch: 2}, storage.Raise{Shard: 2, Epoch: 9, From: 4})
		commit(keyBatch(1, 1, "fenced by the raise", 1))
		commit(keyBatch(1, 2, "b", 1), keyBatch(2, 9, "fenced because the raise has failed", 1))
		commit(keyBatch(2, 5, "c", 1))
		got, at, err := r.read(from)
		if err != nil || !slices.Equal(got, []string{"a", "b", "c"}) {
			r.Errorf("read %q, %v", got, err)
		}
		otherTerm := storage.Position{Number: at.Number, Note: slices.Concat([]byte{at.Note[0] + 1}, at.Note[1:])}
		for _, foreign := range []storage.Position{otherTerm, {Number: at.Number + 1, Note: at.Note}, {Number: at.Number}} {
			if _, _, err := r.read(foreign); !errors.Is(err, storage.ErrLogGap) {
				r.Errorf("from %v: %v", foreign, err)
			}
		}
	})
}

// TestLogHasWholeJoints covers a restore to a time, which can stop after any commit of the log.
func TestLogHasWholeJoints(t *testing.T) {
	withReaders(t, []uint64{1}, func(r *readerRig) {
		s := r.stores[0]
		from := r.end(s)
		commit := func(name string, epoch uint64) {
			batches := []storage.Batch{keyBatch(1, 1, name, 1), keyBatch(2, epoch, name, 1)}
			batches[0].Joint, batches[1].Joint = 1, 1
			s.Commit(r.Context(), batches)
		}
		commit("fenced", 4)
		commit("whole", 5)
		var commits []int // the number of batches in each
		_, err := s.ReadLog(r.Context(), from, func(_ uint64, batches []byte) bool {
			n := 0
			for ; len(batches) > 0; n++ {
				_, batches, _ = payload.CutBatch(batches)
			}
			commits = append(commits, n)
			return true
		})
		if err != nil || !slices.Equal(commits, []int{2}) {
			r.Errorf("the commits have %v batches, %v", commits, err)
		}
	})
}

func TestLogIsKeptUpToALimit(t *testing.T) {
	withReaders(t, []uint64{1}, func(r *readerRig) {
		from := r.end(r.stores[0])
		r.stores[0].KeepLog(from.Number)
		want := r.fill(20) // a replica keeps 8 files anyway, and 32 at most
		if got, _, err := r.read(from); err != nil || !slices.Equal(got, want) {
			r.Errorf("read %q, %v", got, err)
		}
		r.fill(20)
		if _, _, err := r.read(from); !errors.Is(err, storage.ErrLogGap) {
			r.Errorf("beyond the limit: %v", err)
		}
	})
}

func TestCompactWaitsForTheLog(t *testing.T) {
	withReaders(t, []uint64{1}, func(r *readerRig) {
		s := r.stores[0]
		from := r.end(s)
		s.KeepLog(from.Number)
		want := r.fill(3)
		if err := s.Compact(r.Context()); !errors.Is(err, storage.ErrLogKept) {
			r.Errorf("without a reader: %v", err)
		}
		got, at, err := r.read(from)
		if err != nil || !slices.Equal(got, want) {
			r.Errorf("read %q, %v", got, err)
		}
		s.KeepLog(at.Number)
		if err := s.Compact(r.Context()); err != nil {
			r.Error(err)
		}
		if _, _, err := r.read(at); err != nil {
			r.Errorf("reading on: %v", err)
		}
	})
}

// TestSnapshotIncludesEntriesWithoutRecords checks that a backup of an idle store reaches the end of its log.
func TestSnapshotIncludesEntriesWithoutRecords(t *testing.T) {
	withReaders(t, []uint64{1}, func(r *readerRig) {
		s := r.stores[0]
		for range 2 {
			r.raise(storage.Raise{Shard: 2, Epoch: 1}) // is refused
			end := r.end(s)
			snapshot, err := s.Snapshot(r.Context())
			if err != nil {
				r.Fatal(err)
			}
			if err := snapshot.Close(); err != nil || snapshot.Position != end.Number {
				r.Errorf("the snapshot ends at %d, and the log at %d: %v", snapshot.Position, end.Number, err)
			}
		}
	})
}
