package backups

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/replicated"
)

// TestRestoreFromDataDir damages one commit in the log of each kind of store.
func TestRestoreFromDataDir(t *testing.T) {
	t.Parallel()
	for _, log := range []string{"journal", "log"} {
		bubble.Subtest(t, log, func(t *testing.T) {
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx, from, to := t.Context(), t.TempDir(), t.TempDir()
			var s storage.Store
			s, err := embedded.Open(ctx, embedded.Options{Dir: from, Shards: 1})
			check(err)
			if log == "log" {
				check(errors.Join(s.Close(ctx), replicated.Adopt(ctx, replicated.Options{Dir: from}, 7)))
				s, err = replicated.Open(replicated.Options{Dir: from})
				check(err)
			}
			commit := func(epoch uint64, key string) error {
				return s.Commit(ctx, []storage.Batch{{Epoch: epoch, Records: []storage.Record{{Key: []byte(key)}}}})[0].Err
			}
			_, err = s.Raise(ctx, []storage.Raise{{Epoch: 2}})
			check(errors.Join(err, commit(2, "1 before"), commit(2, "2 damaged"), commit(2, "3 after")))
			if commit(1, "4 fenced") == nil {
				t.Error("an old epoch was accepted")
			}
			report := ""
			o := RestoreOptions{Damaged: func(err error) { report += err.Error() + "\n" }}
			if _, err := Restore(ctx, vfs.Default, from, to, o); !errors.Is(err, embedded.ErrLocked) {
				t.Errorf("from a running store: %v", err)
			}
			check(s.Close(ctx))
			_, err = Restore(ctx, vfs.Default, from, to, RestoreOptions{DryRun: true, Damaged: func(err error) { t.Error(err) }})
			check(err)

			paths, err := filepath.Glob(filepath.Join(from, log, "*.log"))
			check(err)
			content, err := os.ReadFile(slices.Max(paths))
			check(errors.Join(err, os.WriteFile(slices.Max(paths), bytes.ReplaceAll(content, []byte("damaged"), []byte("Damaged")), 0o600)))
			if _, err := Restore(ctx, vfs.Default, from, to, RestoreOptions{}); !errors.Is(err, backup.ErrNone) && !errors.Is(err, ErrConfig) {
				t.Errorf("without consent to a loss: %v", err)
			}
			_, err = Restore(ctx, vfs.Default, from, to, o)
			check(err)
			s, err = embedded.Open(ctx, embedded.Options{Dir: to})
			check(err)
			defer s.Close(ctx)
			var keys []string
			check(s.Scan(ctx, 0, []byte("0"), []byte("9"), func(key, _ []byte) bool {
				keys = append(keys, string(key))
				return true
			}))
			if !slices.Equal(keys, []string{"1 before", "3 after"}) || !strings.Contains(report, "are lost") {
				t.Errorf("saved %q, and reported:\n%s", keys, report)
			}
			if commit(2, "5 late") == nil {
				t.Error("the epoch has not been raised")
			}
		})
	}
}
