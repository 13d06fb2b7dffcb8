package replicated

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/untar"
	"github.com/quern-io/quern/storage"
)

var record = flag.String("record", "", "write a member's directory into this archive, once for each format")

// TestFormat1 opens a recorded directory in format 1, whose log has entries beyond its state
// database.
func TestFormat1(t *testing.T) {
	t.Parallel()
	archive := "testdata/format1.tar.gz"
	if *record != "" {
		archive = *record
		recordDir(t, archive)
	}
	s := openAlone(t, untar.Dir(t, archive))
	got := everything(t, s.Info().Shards, s)
	if text := fmt.Sprint(got); text != "map[1/log:3 1/state:1]" {
		t.Error(text)
	}
	if raised, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 5}}); err != nil || raised[0].OK || raised[0].Epoch != 5 {
		t.Errorf("the epoch: %+v, %v", raised, err)
	}
}

func recordDir(t *testing.T, archive string) {
	t.Helper()
	dir := t.TempDir()
	if err := Create(Options{Dir: dir}, 7, Founding{Cluster: [16]byte{1}, Shards: 2, Founders: []uint64{7}}); err != nil {
		t.Fatal(err)
	}
	s := openAlone(t, dir)
	commit := func(records ...storage.Record) {
		if v := s.Commit(t.Context(), []storage.Batch{{Shard: 1, Epoch: 5, Records: records}}); v[0].Status != storage.Done {
			t.Fatal(v)
		}
	}
	if _, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 5}}); err != nil {
		t.Fatal(err)
	}
	commit(storage.Record{Key: []byte("state"), Value: []byte("1")}, storage.Record{Key: []byte("deleted"), Value: []byte("2")})
	snapshot, err := s.Snapshot(t.Context()) // forces a checkpoint
	if err == nil {
		err = snapshot.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	commit(storage.Record{Key: []byte("log"), Value: []byte("3")}, storage.Record{Key: []byte("deleted"), Delete: true})
	// The store is still open, as after kill -9.
	var packed bytes.Buffer
	zipped := gzip.NewWriter(&packed)
	files := tar.NewWriter(zipped)
	if err := errors.Join(files.AddFS(os.DirFS(dir)), files.Close(), zipped.Close()); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(archive, packed.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
}

func openAlone(t *testing.T, dir string) *Store {
	t.Helper()
	s, err := Open(Options{Dir: dir, Logger: logger(), Patience: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close(context.WithoutCancel(t.Context())) })
	if err := s.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return s
}
