package grains_test

import (
	"bytes"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// A library is the state of a kind whose handlers run the functions that a test passes to them.
type library struct {
	Turns int    `json:",omitempty"`
	Note  string `json:",omitempty"`
}

// shelfMark is a key with several fields.
type shelfMark struct {
	Floor int8
	Room  string
	Place uint16
}

var (
	books   = grains.NewTable[string, string]("Library", "books")
	shelves = grains.NewTable[shelfMark, []int]("Library", "shelves")
	loans   = grains.NewFeed[string]("Library", "loans")

	doWrite = grains.Write[int, string]("Library", "Write")
	doSlow  = grains.Write[int, string]("Library", "Slow")
	doRead  = grains.Read[int, string]("Library", "Read")
)

const errClosedToday = failure.Refusal("CLOSED_TODAY")

type (
	writing = func(s *library, t grains.AnyTurn) (string, error)
	reading = func(s *library, t grains.Reader) string
)

// A keeper runs the kind Library.
type keeper struct {
	*rig

	cfg   actors.Config
	store *faultstore.Store
	more  []grains.Part[library]
	kept  []grains.Collection
	tasks sync.Map // the functions that handlers run, by task number
	last  atomic.Int64

	bare    storage.Store // the store without its faults and counters
	scans   atomic.Int64  // the number of reads and scans of entries
	written atomic.Int64  // the size of the committed records, except for the proofs that a shard writes in the background
}

func newKeeper(t *testing.T, cfg actors.Config, more ...grains.Part[library]) *keeper {
	t.Helper()
	cfg.Metrics = metrics.NewSet()
	k := &keeper{cfg: cfg, more: more, kept: []grains.Collection{books, shelves, loans}}
	k.useEmptyStore()
	k.rig = newRigWith(t, k.cfg, k.kind())
	return k
}

// useEmptyStore gives the next runtime a new durable store.
func (k *keeper) useEmptyStore() {
	counted := durableStore()
	counted.OnBatch(func(b storage.Batch) (storage.Status, bool) {
		for _, r := range b.Records {
			if r.Key[0] != 'v' { // record.TableProof
				k.written.Add(int64(len(r.Key) + len(r.Value)))
			}
		}
		return storage.Done, true
	})
	beforeEntries(counted, func() error { k.scans.Add(1); return nil })
	k.bare, k.store = counted.Inner(), faultstore.Wrap(counted)
	k.cfg.Store = k.store
}

// beforeEntries makes a store call f before each read or scan of entries, which fails if f does. A
// nil f removes the hooks.
func beforeEntries(store *faultstore.Store, f func() error) {
	hook := func(key []byte, do func() error) error {
		if f != nil && bytes.HasPrefix(key, []byte("e")) {
			if err := f(); err != nil {
				return err
			}
		}
		return do()
	}
	store.OnScan(func(scan faultstore.Scan) error { return hook(scan.From, scan.Do) })
	store.OnRead(func(read faultstore.Read) error { return hook(bytes.Join(read.Keys, nil), read.Do) })
}

func taskOf[F any](k *keeper, n int) F {
	f, _ := k.tasks.Load(n)
	task, _ := f.(F)
	return task
}

func (k *keeper) kind() *grains.Kind {
	return grains.New("Library", append([]grains.Part[library]{
		grains.OnWrite(doWrite, func(s *library, t *grains.Turn, n int) (string, error) { return taskOf[writing](k, n)(s, t) }),
		grains.OnWrite(doSlow, func(s *library, t *grains.SlowTurn, n int) (string, error) { return taskOf[writing](k, n)(s, t) }),
		grains.OnRead(doRead, func(s *library, t *grains.View, n int) (string, error) { return taskOf[reading](k, n)(s, t), nil }),
	}, k.more...)...).Keeps(k.kept...)
}

// restart starts a new runtime, which has no entries in memory. If collections are given, the kind
// keeps those collections from now on.
func (k *keeper) restart(kept ...grains.Collection) {
	k.t.Helper()
	k.stop()
	if kept != nil {
		k.kept = kept
	}
	k.rig = newRigWith(k.t, k.cfg, k.kind())
}

// task returns the request that makes a handler run f.
func (k *keeper) task(f any) int {
	n := int(k.last.Add(1))
	k.tasks.Store(n, f)
	return n
}

// try runs f as a handler of the method m, on the grain "main".
func (k *keeper) try(m grains.WriteMethod[int, string], f func(t grains.AnyTurn)) error {
	_, err := m.Call(k.t.Context(), k, "main", k.task(func(_ *library, t grains.AnyTurn) (string, error) {
		f(t)
		return "", nil
	}))
	return err
}

func (k *keeper) change(f func(t grains.AnyTurn)) {
	k.t.Helper()
	if err := k.try(doWrite, f); err != nil {
		k.t.Fatal(err)
	}
}

func (k *keeper) look(f func(t grains.Reader) string) (string, error) {
	return doRead.Call(k.t.Context(), k, "main", k.task(func(_ *library, t grains.Reader) string { return f(t) }))
}

func (k *keeper) want(want string, f func(t grains.Reader) string) {
	k.t.Helper()
	if got, err := k.look(f); got != want || err != nil {
		k.t.Errorf("read %.300q, %v; want %.300q", got, err, want)
	}
}

// records returns the number of records in a table of the store.
func (k *keeper) records(table byte) (n int) {
	k.t.Helper()
	err := k.bare.Scan(k.t.Context(), 0, []byte{table}, []byte{table + 1}, func(_, _ []byte) bool {
		n++
		return true
	})
	if err != nil {
		k.t.Fatal(err)
	}
	return n
}

// wantSwept checks, in a synctest bubble, that the sweep leaves the given number of entries.
func (k *keeper) wantSwept(entries int) {
	k.t.Helper()
	bubble.Pass(3 * time.Second)
	if got, ranges := k.records('e'), k.records('w'); got != entries || ranges != 0 {
		k.t.Errorf("the store has %d entries and %d ranges of garbage, want %d and 0", got, ranges, entries)
	}
}
