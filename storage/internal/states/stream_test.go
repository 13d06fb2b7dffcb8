package states

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestTablesMoveInLargePieces(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const blocks = 500
		var writes atomic.Int64
		s := newTestStore(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
				writes.Add(1)
			}
			return nil
		})), "/states")
		s.write(0, blocks, 2, 4000)
		s.save()
		s.write(1, blocks, 2, 4000)
		s.sink()
		if reads := s.disk.reads.Load(); reads > blocks/2 || writes.Load() > blocks/4 {
			t.Errorf("saving and merging %d blocks took %d reads and %d writes", blocks, reads, writes.Load())
		}
	})
}

// flawedFile cannot read the byte at the offset bad, and cannot be written.
type flawedFile struct {
	vfs.File

	bad int64
}

func (f flawedFile) ReadAt(p []byte, offset int64) (int, error) {
	if offset <= f.bad && f.bad < offset+int64(len(p)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, offset)
}

func (flawedFile) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func TestASequentialTableReadsLikeItsFile(t *testing.T) {
	t.Parallel()
	noise := rand.NewChaCha8([32]byte{})
	random := rand.New(noise)
	content := make([]byte, 5*streamBytes)
	_, _ = noise.Read(content)
	for _, bad := range []int64{-1, 3 * streamBytes} {
		file := flawedFile{vfs.NewMemFile(content), bad}
		table := newSequentialTable(file)
		for at := int64(0); at < 6*streamBytes; at = max(0, at+random.Int64N(9000)-3000) {
			size := 1 + random.IntN(streamBytes/6)
			got, want := make([]byte, size), make([]byte, size)
			n, err := table.ReadAt(got, at)
			wantN, wantErr := file.ReadAt(want, at)
			if !bytes.Equal(got[:n], want[:wantN]) || !errors.Is(err, wantErr) {
				t.Fatalf("%d bytes at %d: read %d, %v; want %d, %v", size, at, n, err, wantN, wantErr)
			}
		}
	}
}

func TestABufferedTableReportsAFailedWrite(t *testing.T) {
	t.Parallel()
	syncTo := func(f vfs.File) error {
		_, err := f.SyncTo(1)
		return err
	}
	for i, finish := range []func(vfs.File) error{vfs.File.Sync, vfs.File.SyncData, syncTo, vfs.File.Close} {
		table := newBufferedTable(flawedFile{File: vfs.NewMemFile(nil)})
		_, err := table.Write([]byte("block"))
		if err := errors.Join(err, finish(table)); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("way %d: got %v, want ENOSPC", i, err)
		}
	}
}
