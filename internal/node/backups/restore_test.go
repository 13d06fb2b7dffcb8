package backups

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/replicated"
)

// TestDryRunReadsAReplica checks that a dry run calls a replica's directory intact only if it is.
func TestDryRunReadsAReplica(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	dir := t.TempDir()
	s, err := embedded.Open(ctx, embedded.Options{Dir: dir, Shards: 2})
	check(err)
	_, err = s.Raise(ctx, []storage.Raise{{Shard: 1, Epoch: 1}})
	check(err)
	batch := storage.Batch{Shard: 1, Epoch: 1}
	for range 1000 { // enough random data for a table of many blocks
		batch.Records = append(batch.Records, storage.Record{Key: []byte(rand.Text()), Value: []byte(rand.Text())})
	}
	check(s.Commit(ctx, []storage.Batch{batch})[0].Err)
	check(s.Close(ctx))
	check(replicated.Adopt(ctx, replicated.Options{Dir: dir}, 7))
	_, err = Restore(ctx, vfs.Default, dir, dir, RestoreOptions{DryRun: true})
	check(err)

	tables, err := filepath.Glob(filepath.Join(dir, "states", "*.sst"))
	check(err)
	damaged := 0
	for _, table := range tables {
		content, err := os.ReadFile(table)
		check(err)
		if len(content) > 20_000 {
			content[len(content)/2] ^= 1
			check(os.WriteFile(table, content, 0o600))
			damaged++
		}
	}
	_, err = Restore(ctx, vfs.Default, dir, dir, RestoreOptions{DryRun: true})
	if !errors.Is(err, replicated.ErrCorrupt) {
		t.Errorf("with %d damaged tables: %v", damaged, err)
	}
}
