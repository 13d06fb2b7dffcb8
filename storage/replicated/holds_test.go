package replicated

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage/internal/journal"
)

// TestLogForAnAbsentReplica lets a replica miss a fifth of the data, which is almost twice the usual log. The values
// take little space in tables.
func TestLogForAnAbsentReplica(t *testing.T) {
	t.Parallel()
	const data, away = 75 * dirTrioKeep, 2
	write := func(g *dirTrio, key string, size int) {
		g.Helper()
		g.check(g.commit(0, 1, 1, key, string(make([]byte, size))).Err)
		g.put(0, 6) // for the checkpoints
	}
	for _, test := range []struct {
		name      string
		meanwhile func(g *dirTrio)
		kept      bool
	}{
		{"new leaders", func(g *dirTrio) {
			ask(g.stores[g.leader()].group, (*core).resign)
			pass(2 * time.Second)
			g.put(0, 8)
			g.stop(0, 1)
			g.open(0)
			g.open(1)
			pass(fillPatience + time.Second)
			g.put(0, 8)
		}, true},
		{"too many writes", func(g *dirTrio) { write(g, "data", data) }, false},
		{"a compaction", func(g *dirTrio) {
			g.check(errors.Join(g.stores[0].Compact(g.Context()), g.stores[1].Compact(g.Context())))
		}, false},
		{"little room", func(g *dirTrio) {
			for i := range away {
				g.stores[i].options.FS.(*roomFS).free.Store(6 * dirTrioKeep)
			}
		}, false},
	} {
		bubble.Subtest(t, test.name, func(t *testing.T) {
			g := startDirTrioWith(t, func(o *Options) {
				fs := &roomFS{FS: o.FS}
				fs.free.Store(1 << 40)
				o.FS, o.Limits.LogKeepBytes = fs, 0
			})
			wantShortLogs := func() {
				t.Helper()
				pass(time.Second)
				for i := range away {
					if size := g.stores[i].disk.(*dirDisk).log.bytes(); size > 10*dirTrioKeep {
						t.Errorf("replica %d has %d bytes of log", i, size)
					}
				}
			}
			write(g, "data", data)
			wantShortLogs()
			g.stop(away)
			write(g, "missed", data/5)
			test.meanwhile(g)
			if !test.kept {
				wantShortLogs()
			}
			g.open(away)
			g.check(g.stores[away].Ready(t.Context()))
			if copied := g.receivedBy(away); copied == test.kept {
				t.Errorf("the replica has received a snapshot: %t", copied)
			}
			wantShortLogs()
			if g.audit(0).Digest != g.audit(away).Digest {
				t.Error("the copies differ")
			}
		})
	}
}

func (g *dirTrio) receivedBy(i int) bool {
	t := g.stores[i].others
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reception != nil
}

// countingFS counts the bytes that are read.
type countingFS struct {
	vfs.FS

	read *int
}

type countingFile struct {
	vfs.File

	read *int
}

func (fs countingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	return countingFile{f, fs.read}, err
}

func (f countingFile) Read(p []byte) (int, error) {
	*f.read += len(p)
	return f.File.Read(p)
}

func (f countingFile) ReadAt(p []byte, off int64) (int, error) {
	*f.read += len(p)
	return f.File.ReadAt(p, off)
}

// TestLongLogIsReadOnDemand checks the cost of a start, of a search in a file without marks, and of reading it all.
func TestLongLogIsReadOnDemand(t *testing.T) {
	t.Parallel()
	const size, perFile, count = 64 << 10, 96, 2*96 + 1
	read := 0
	directory := &journal.Directory{FS: countingFS{vfs.NewMem(), &read}, Dir: "/"}
	o, log := logOptions{fileBytes: perFile * size, growBytes: size}, slog.New(slog.DiscardHandler)
	l, err := newLog(directory, o, log, hardState{term: 1}, entryID{0, 1})
	entries := make([]*raftpb.Entry, count)
	for i := 0; i < count && err == nil; i++ {
		entries[i] = &raftpb.Entry{Index: new(uint64(i + 1)), Term: new(uint64(1)), Data: make([]byte, size)}
		err = l.save(hardState{term: 1}, entries[i:i+1], true)
	}
	want := func(what string, err error, most int) {
		t.Helper()
		if err != nil || read > most {
			t.Fatalf("%s has read %d bytes, limit %d: %v", what, read, most, err)
		}
		read = 0
	}
	want("saving", err, size)
	l.fail()
	l, err = openLog(directory, o, log, count)
	want("the start", err, 10*size)
	defer l.fail()
	var found []*raftpb.Entry
	for range 2 {
		found, err = l.entries(perFile, perFile+1, 1)
		want("a search", err, catchUpBytes+2*size)
	}
	if len(found) != 1 {
		t.Error("the second search has not continued the first")
	}
	want("a replica", holds(l, modelLog{hardState{term: 1}, entries}, 0), 3*count*size)
}
