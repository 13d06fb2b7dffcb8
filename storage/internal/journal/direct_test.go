package journal

import (
	"bytes"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// alignedFile counts the writes of whole blocks, and may refuse them as a file system without direct writes does.
type alignedFile struct {
	vfs.File
	refuses bool
	aligned int
}

func (f *alignedFile) WriteAt(b []byte, off int64) (int, error) {
	if off%blockBytes == 0 && len(b)%blockBytes == 0 {
		f.aligned++
		if f.refuses && f.aligned == 1 {
			return 0, syscall.EINVAL
		}
	}
	return f.File.WriteAt(b, off)
}

// TestAppender mixes small and large writes, and reads the file back after each.
func TestAppender(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fs      vfs.FS
		refuses bool
		earlier int // the bytes that the file has before it is opened
	}{
		"on disk":         {fs: vfs.Default},
		"in memory":       {fs: vfs.NewMem()},
		"resumed":         {fs: vfs.NewMem(), earlier: 100},
		"without support": {fs: vfs.NewMem(), refuses: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seed := seeds.One(t)
			random, content := rand.New(rand.NewPCG(seed, 1)), rand.NewChaCha8([32]byte{byte(seed)})
			dir := t.TempDir()
			path := c.fs.PathJoin(dir, "file")
			check := func(_ int, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			check(0, c.fs.MkdirAll(dir, 0o700))
			opened, err := c.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
			check(0, err)
			defer func() { check(0, opened.Close()) }()
			reader, err := c.fs.Open(path)
			check(0, err)
			defer func() { check(0, reader.Close()) }()
			const limit = 1 << 20
			want := bytes.Repeat([]byte{7}, c.earlier)
			check(opened.WriteAt(append(want, make([]byte, limit-len(want))...), 0))
			file := &alignedFile{File: opened, refuses: c.refuses}
			a := appender{File: file}
			sizes := []int{100, 100, 5000, 5000, 2 * zeroFillMax}
			for most := sizes[0]; len(want) < limit+blockBytes; most = sizes[random.IntN(len(sizes))] {
				b := make([]byte, 1+random.IntN(most))
				check(content.Read(b))
				check(0, a.append(b, int64(len(want)), limit))
				want = append(want, b...)
				got := make([]byte, len(want))
				check(io.ReadFull(io.NewSectionReader(reader, 0, int64(len(got))), got))
				if !bytes.Equal(got, want) {
					t.Fatalf("the file differs after a write of %d bytes at %d", len(b), len(want)-len(b))
				}
			}
			if info, err := reader.Stat(); err != nil || info.Size() != int64(len(want)) {
				t.Errorf("the file has grown beyond its %d bytes: %v, %v", len(want), info.Size(), err)
			}
			if !a.refused && file.aligned < 10 {
				t.Errorf("only %d writes were direct", file.aligned)
			}
		})
	}
}
