package replicated

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage/internal/journal"
)

// modelLog holds the expected contents of a log.
type modelLog struct {
	hard    hardState
	entries []*raftpb.Entry // starting at index 1
}

func (m modelLog) save(hard hardState, entries []*raftpb.Entry) modelLog {
	m.hard = hard
	if len(entries) > 0 {
		m.entries = append(m.entries[:entries[0].GetIndex()-1:entries[0].GetIndex()-1], entries...)
	}
	return m
}

// logRig drives a log and its model.
type logRig struct {
	rng  *rand.Rand
	disk *vfs.MemFS
	log  *entryLog
	// These are three possible states of the log: as acknowledged, as it would be if a failed save
	// was written after all, and as it would be if that save only started a new file.
	saved, perhaps, partly modelLog
	// The state database is durable up to the first of these indexes. Entries up to the second are
	// never replaced.
	flushed, committed uint64
	// fail is also used by the journal's timer.
	fail atomic.Pointer[func(op, path string) error]
}

var smallLog = logOptions{fileBytes: 3000, growBytes: 500, keepBytes: 6000, recentBytes: 1000}

func (r *logRig) directory(disk *vfs.MemFS, hooks *journal.Hooks) *journal.Directory {
	fs := faultfs.Wrap(disk, func(op, path string) error {
		if fail := r.fail.Load(); fail != nil {
			return (*fail)(op, path)
		}
		return nil
	})
	return &journal.Directory{FS: fs, Dir: "/log", Hooks: hooks}
}

func newLogRig(seed uint64, hooks *journal.Hooks) (*logRig, error) {
	r := &logRig{rng: rand.New(rand.NewPCG(seed, 5)), disk: vfs.NewCrashableMem()}
	if err := r.disk.MkdirAll("/log", 0o755); err != nil {
		return nil, err
	}
	for _, dir := range []string{"/", "/log"} {
		d, err := r.disk.OpenDir(dir)
		if err == nil {
			err = errors.Join(d.Sync(), d.Close())
		}
		if err != nil {
			return nil, err
		}
	}
	var err error
	r.log, err = newLog(r.directory(r.disk, hooks), smallLog, slog.New(slog.DiscardHandler), hardState{}, entryID{})
	return r, err
}

// step performs one random action of raft or of the checkpointer.
func (r *logRig) step() error {
	last := uint64(len(r.saved.entries))
	switch r.rng.IntN(10) {
	case 0: // a checkpoint
		if r.committed > r.flushed {
			r.flushed += r.rng.Uint64N(r.committed-r.flushed) + 1
			r.log.setApplied(r.flushed)
		}
		r.log.drop(r.flushed, retention{always: smallLog.keepBytes})
		return nil
	case 1:
		return r.compare(r.log)
	}
	hard := r.saved.hard
	first := last + 1
	if r.rng.IntN(8) == 0 { // a new leader, which may replace entries
		hard.term++
		hard.vote = r.rng.Uint64()
		first = r.committed + 1 + r.rng.Uint64N(last-r.committed+1)
	}
	entries := []*raftpb.Entry{}
	for i := range r.rng.Uint64N(4) {
		data := fmt.Appendf(nil, "%d %d ", first+i, hard.term)
		data = append(data, make([]byte, r.rng.IntN([]int{20, 20, 900}[r.rng.IntN(3)]))...)
		entries = append(entries, &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Index: new(first + i), Term: new(hard.term), Data: data})
	}
	r.perhaps = r.saved.save(hard, entries)
	if r.committed < first+uint64(len(entries))-1 && len(entries) > 0 {
		hard.commit = r.committed
	}
	r.perhaps.hard = hard
	r.partly = modelLog{hard, r.saved.entries[:min(first-1, last)]}
	for {
		err := r.log.save(hard, entries, hard.term != r.saved.hard.term)
		if err == nil {
			break
		}
		if r.fail.Load() == nil || r.rng.IntN(3) == 0 {
			return err // simulates a process that gives up and exits
		}
	}
	r.saved, r.partly = r.perhaps, r.perhaps
	if last := uint64(len(r.saved.entries)); last > r.committed && r.rng.IntN(2) == 0 {
		r.committed += r.rng.Uint64N(last-r.committed) + 1
	}
	return nil
}

// compare checks that a log matches one of the acceptable models.
func (r *logRig) compare(l *entryLog) error {
	for _, want := range []modelLog{r.saved, r.perhaps, r.partly} {
		err := holds(l, want, r.flushed)
		if err == nil {
			return nil
		}
	}
	return errors.Join(holds(l, r.saved, r.flushed), holds(l, r.perhaps, r.flushed), holds(l, r.partly, r.flushed))
}

func holds(l *entryLog, want modelLog, flushed uint64) error {
	if l.hard.term != want.hard.term || l.hard.vote != want.hard.vote {
		return fmt.Errorf("hard state is %+v, want %+v", l.hard, want.hard)
	}
	if l.lastIndex() != uint64(len(want.entries)) {
		return fmt.Errorf("last entry is %d, want %d", l.lastIndex(), len(want.entries))
	}
	if l.firstIndex() > flushed+1 {
		return fmt.Errorf("first entry is %d, the states have %d", l.firstIndex(), flushed)
	}
	for lo := l.firstIndex(); lo <= l.lastIndex(); {
		found, err := l.entries(lo, l.lastIndex()+1, 3000)
		if err != nil || len(found) == 0 {
			return fmt.Errorf("entries from %d on: %d, %w", lo, len(found), err)
		}
		for _, e := range found {
			w := want.entries[lo-1]
			term, err := l.term(lo)
			if err != nil || term != w.GetTerm() || e.GetIndex() != lo || e.GetTerm() != w.GetTerm() || string(e.GetData()) != string(w.GetData()) {
				return fmt.Errorf("entry %d is %.40v of term %d, want %.40v: %w", lo, e, term, w, err)
			}
			lo++
		}
	}
	if _, err := l.entries(l.firstIndex()-1, l.firstIndex(), 1); !errors.Is(err, raft.ErrCompacted) {
		return fmt.Errorf("an entry that is gone: %w", err)
	}
	return nil
}

// logRun saves entries, cuts the power, and checks the saved entries. It repeats these steps
// several times.
func logRun(seed uint64, faults bool, hooks *journal.Hooks) error {
	r, err := newLogRig(seed, hooks)
	if err != nil {
		return err
	}
	for range 4 {
		if faults {
			r.fail.Store(new(faults1in(30, rand.New(rand.NewPCG(seed, r.rng.Uint64())))))
		}
		for range r.rng.IntN(100) {
			if err := r.step(); err != nil {
				if r.fail.Load() == nil {
					return err
				}
				break
			}
		}
		r.fail.Store(nil)
		r.log.fail()
		kept := r.log.firstIndex()
		r.disk = r.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.rng.IntN(3) * 50, RNG: r.rng})
		if r.log, err = openLog(r.directory(r.disk, hooks), smallLog, slog.New(slog.DiscardHandler), r.flushed); err != nil {
			return fmt.Errorf("open: %w", err)
		}
		// A power cut can bring back only some of the dropped files. The scrub, not the start, drops those again.
		if err := r.log.check(r.disk, func(f logFile) bool { return f.skipped }); err != nil {
			return fmt.Errorf("check: %w", err)
		}
		if first := r.log.firstIndex(); first > kept {
			return fmt.Errorf("the log starts with entry %d, but had kept entry %d", first, kept)
		}
		if err := r.compare(r.log); err != nil {
			return err
		}
		for _, found := range []modelLog{r.perhaps, r.partly} {
			if holds(r.log, found, r.flushed) == nil {
				r.saved = found
			}
		}
		r.perhaps, r.partly = r.saved, r.saved
	}
	return nil
}

// faults1in fails one in n operations at random. Nothing else may use rng, because any goroutine may draw from it.
func faults1in(n int, rng *rand.Rand) func(op, path string) error {
	var mu sync.Mutex
	return func(_, _ string) error {
		mu.Lock()
		defer mu.Unlock()
		if rng.IntN(n) != 0 {
			return nil
		}
		return []error{errors.New("input/output error"), syscall.ENOSPC, faultfs.ErrLost, faultfs.ErrShort}[rng.IntN(4)]
	}
}

// TestLogAfterPowerCuts checks that a reopened log has everything that was synced, and nothing
// that was not saved.
func TestLogAfterPowerCuts(t *testing.T) {
	t.Parallel()
	for _, faults := range []bool{false, true} {
		t.Run(fmt.Sprintf("faults=%v", faults), func(t *testing.T) {
			t.Parallel()
			for seed := range seeds.Each(t, tier.Size(25, 200)) {
				if err := logRun(seed, faults, nil); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
		})
	}
}

func TestLogNoticesMissingSync(t *testing.T) {
	t.Parallel()
	for seed := range uint64(100) {
		if err := logRun(seed, false, &journal.Hooks{SkipSync: true}); err != nil {
			t.Logf("seed %d noticed: %.200s", seed, err.Error())
			return
		}
	}
	t.Error("100 runs without syncs noticed nothing")
}

// TestLongBacklog checks that applying a long log, as after a start, does not copy the remaining
// entries for each entry applied.
func TestLongBacklog(t *testing.T) {
	t.Parallel()
	l := &entryLog{o: logOptions{recentBytes: 1000}}
	entries := make([]*raftpb.Entry, 10_000)
	for i := range entries {
		entries[i] = &raftpb.Entry{Index: new(uint64(i + 1)), Term: new(uint64(1)), Data: make([]byte, 100)}
	}
	if err := l.add(entries, new(logFile), 0, 1); err != nil {
		t.Fatal(err)
	}
	copied := 0
	for _, e := range entries {
		before := len(l.recent)
		l.setApplied(e.GetIndex())
		if len(l.recent) < before {
			copied += len(l.recent)
		}
	}
	if copied > 4*len(entries) || l.recentSize > l.o.recentBytes {
		t.Errorf("%d entries were copied, %d bytes are left", copied, l.recentSize)
	}
}

// TestCrashBehindANewFile models a follower that receives entries together with their commit
// index, and crashes after starting a new file for those entries. The commit index in that file
// must not make raft treat unwritten entries as committed.
func TestCrashBehindANewFile(t *testing.T) {
	t.Parallel()
	r, err := newLogRig(1, nil)
	if err != nil {
		t.Fatal(err)
	}
	entry := func(index uint64) []*raftpb.Entry {
		return []*raftpb.Entry{{Type: raftpb.EntryNormal.Enum(), Index: new(index), Term: new(uint64(1)), Data: make([]byte, smallLog.fileBytes)}}
	}
	if err := errors.Join(r.log.save(hardState{term: 1}, entry(1), true), r.log.ready(hardState{term: 1, commit: 2}, entryID{1, 1}, entry(2), false)); err != nil {
		t.Fatal(err)
	}
	l, err := openLog(r.directory(r.disk.CrashClone(vfs.CrashCloneCfg{}), nil), smallLog, slog.New(slog.DiscardHandler), 0)
	if err != nil {
		t.Fatal(err)
	}
	if l.lastIndex() != 1 || l.hard.commit != 1 {
		t.Errorf("%d entries, of which %d are committed", l.lastIndex(), l.hard.commit)
	}
}
