package backups

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
	"github.com/quern-io/quern/storage/memory"
)

// setReadOnly gives the first n shards the record of a block without names, and the others none.
func setReadOnly(t *testing.T, store storage.Store, n uint32) {
	t.Helper()
	for shard := range store.Info().Shards {
		rows, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}})
		if err != nil {
			t.Fatal(err)
		}
		blocks := storage.Record{Key: []byte("b"), Value: binary.BigEndian.AppendUint64(make([]byte, 3), 1), Delete: shard >= n}
		if v := store.Commit(t.Context(), []storage.Batch{{Shard: shard, Epoch: rows[0].Epoch, Records: []storage.Record{blocks}}}); v[0].Err != nil {
			t.Fatal(v[0].Err)
		}
	}
}

func TestFollowerEndsOnlyIfTheOriginalStaysReadOnly(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		readOnly []uint32 // how many of two shards the log shows as read-only in each second, and then for good
		gapUntil time.Duration
		want     time.Duration
	}{
		"one shard after the other": {readOnly: []uint32{0, 1, 1, 1, 1, 2}, want: 7 * time.Second},
		"a short earlier period":    {readOnly: []uint32{0, 2, 0, 0, 2}, want: 6 * time.Second},
		"before a gap":              {readOnly: []uint32{0, 2}, gapUntil: 8 * time.Second, want: 10*time.Second - followPoll},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				f := follower{store: memory.NewIn([16]byte{1}, 2), history: new(History), report: func(time.Time, time.Duration) {}}
				f.read = func(context.Context, func(segments.Commit) error) (bool, error) {
					second := int(time.Since(began).Seconds())
					setReadOnly(t, f.store, c.readOnly[min(second, len(c.readOnly)-1)])
					return time.Since(began) >= c.gapUntil, nil
				}
				setReadOnly(t, f.store, c.readOnly[0])
				err := f.run(t.Context())
				if took := time.Since(began); err != nil || took != c.want {
					t.Errorf("ended after %v with %v", took, err)
				}
				if v := f.store.Commit(t.Context(), []storage.Batch{{Shard: 1, Epoch: 1}}); v[0].Status != storage.Fenced {
					t.Error("the follower has not claimed the shards, so a server could lose its commits unnoticed")
				}
			})
		})
	}
}

func TestFollowRefusesALogThatEndsReadOnly(t *testing.T) {
	t.Parallel()
	r := restorer{Follow: func(time.Time, time.Duration) {}}
	for readOnly, want := range []error{nil, nil, ErrConfig} {
		store := memory.NewIn([16]byte{1}, 2)
		setReadOnly(t, store, uint32(readOnly))
		if err := r.prepare(t.Context(), store); !errors.Is(err, want) {
			t.Errorf("with %d of 2 shards read-only: got %v, want %v", readOnly, err, want)
		}
	}
}
