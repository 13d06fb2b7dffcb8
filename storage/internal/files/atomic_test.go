package files_test

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

// TestAtomicWriteSurvivesAPowerFailure checks that a replaced file is durable, and that a later write which fails
// halfway leaves no trace.
func TestAtomicWriteSurvivesAPowerFailure(t *testing.T) {
	t.Parallel()
	disk := vfs.NewCrashableMem()
	if err := files.MakeDir(disk, "/data"); err != nil {
		t.Fatal(err)
	}
	write := func(content io.Reader) error { return atomicfile.Write(disk, "/data/file", "/data/file.new", content) }
	for _, content := range []string{"first", "second"} {
		if err := write(strings.NewReader(content)); err != nil {
			t.Fatal(err)
		}
	}
	if write(iotest.TimeoutReader(strings.NewReader("third"))) == nil {
		t.Error("a write has ignored the error of its content")
	}
	for when, fsys := range map[string]vfs.FS{"before": disk, "after": disk.CrashClone(vfs.CrashCloneCfg{})} {
		content, err := files.Read(fsys, "/data/file", -1)
		names, _ := fsys.List("/data")
		if string(content) != "second" || len(names) != 1 {
			t.Errorf("%s the power failure: content %q, files %q, error %v", when, content, names, err)
		}
	}
}
