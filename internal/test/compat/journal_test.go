//go:build system

package compat

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/quern-io/quern/storage/embedded"
)

// TestJournalEnd checks that the end that a release has recorded still reveals a journal that has lost its second half.
func TestJournalEnd(t *testing.T) {
	all := slices.DeleteFunc(releases(t), func(r release) bool { return !r.hasCrowds() })
	eachRelease(t, all, func(t *testing.T, r release) {
		t.Helper()
		data := r.unpack(t, "holds-embedded.tar.gz")
		files, err := filepath.Glob(filepath.Join(data, "journal", "*.log"))
		must(t, err)
		newest := slices.Max(files)
		content, err := os.ReadFile(newest)
		must(t, err)
		frames := bytes.TrimRight(content, "\x00")
		must(t, os.Truncate(newest, int64(len(frames)/2)))

		store, err := embedded.Open(t.Context(), embedded.Options{Dir: data})
		if err == nil {
			must(t, store.Close(t.Context()))
		}
		if !errors.Is(err, embedded.ErrCorrupt) {
			t.Errorf("Open has returned %v, want %v", err, embedded.ErrCorrupt)
		}
	})
}
