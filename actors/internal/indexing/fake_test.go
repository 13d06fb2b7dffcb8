package indexing

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// till is a kind whose states are single bytes, which are their versions.
type till struct {
	kind.Indexer

	indexes []kind.Index
	version byte
}

func (*till) StateVersion() uint32    { return 1 }
func (*till) Name() string            { return "Till" }
func (*till) New() kind.State         { return kind.Stateless{} }
func (k *till) Indexes() []kind.Index { return k.indexes }
func (*till) Periods() string         { return "" }
func (k *till) Versions() string      { return strconv.Itoa(int(k.version)) }

func (k *till) Outdated(record []byte) (state, entries bool) {
	return record[len(record)-1] < k.version, false
}

func indexedTill() *till { return &till{indexes: []kind.Index{{Name: "cents"}}} }

// fake is a shard with its node. It implements Shard, and plays the lifecycle.
type fake struct {
	*hosttest.Shard

	t      *testing.T
	kind   *till
	node   *Node
	passes *Passes

	// changed and build are the results of the node's functions.
	changed []string
	build   string
	// compared lists the states that were passed to Misindexed, which gives up if hangs is set.
	compared         []string
	hangs, lostAgain bool
	// visit decides the outcome of a visit. If it is nil, all visits succeed.
	visit    func(key string, command *kind.Visit, reply *quernv1.GrainReply) error
	resident map[string]bool
	// visited lists the keys of the visits, and pending completes them once they are durable.
	visited []string
	pending []func()
	change  uint64
}

// newFake returns a shard that has the given number of grains, and has not read its markers.
func newFake(t *testing.T, k *till, grains int) *fake {
	t.Helper()
	s := hosttest.New(t)
	for _, key := range keys(0, grains) {
		s.Commit(storage.Record{Key: record.AppendStateKey(nil, "Till", key), Value: []byte{8, 1}})
	}
	return startFake(t, s, k)
}

func startFake(t *testing.T, s *hosttest.Shard, k *till) *fake {
	t.Helper()
	kinds, err := catalog.New("", []kind.Kind{k})
	if err != nil {
		t.Fatal(err)
	}
	f := &fake{Shard: s, t: t, kind: k, passes: new(Passes), resident: make(map[string]bool)}
	f.node = NewNode(Config{
		Kinds: &kinds, Shards: 1, Log: slog.New(slog.DiscardHandler),

		Calls: func() uint64 { return 0 },
		KeptIndexes: func(context.Context, kind.Indexer) (map[kind.Index]uint32, error) {
			return map[kind.Index]uint32{}, nil
		},
		ChangedIndexes: func(context.Context, kind.Indexer) ([]string, error) { return f.changed, nil },
		Misindexed: func(_ context.Context, _ kind.Indexer, states []storage.Record) (string, bool) {
			for _, state := range states {
				f.compared = append(f.compared, string(state.Key))
			}
			return "", !f.hangs
		},
		Build: func() string { return f.build },
	})
	f.passes.Init(f, f.node)
	return f
}

// restart ends the activation and its process, and returns the shard in a new process.
func (f *fake) restart(k *till) *fake {
	f.t.Helper()
	f.passes.Reset()
	return startFake(f.t, f.Restart(), k)
}

func keys(from, to int) (all []string) {
	for i := from; i < to; i++ {
		all = append(all, fmt.Sprintf("k%04d", i))
	}
	return all
}

func (f *fake) Visit(_ int, key string, command *kind.Visit, reply *quernv1.GrainReply, done op.Completer) bool {
	var err error
	if f.visit != nil {
		err = f.visit(key, command, reply)
	}
	f.visited = append(f.visited, key)
	f.pending = append(f.pending, func() { done.Completed(f.Epoch(), err) })
	was := f.resident[key]
	f.resident[key] = true
	return was
}

func (f *fake) Evict(_ int, key string) { delete(f.resident, key) }

func (*fake) MayVerify() bool   { return true }
func (f *fake) LostAgain() bool { return f.lostAgain }

func (f *fake) NextChange(above uint64) uint64 {
	f.change = max(f.change, above) + 1
	return f.change
}

// load reads the markers if they are needed.
func (f *fake) load() {
	if f.passes.NeedsLoad() {
		l := f.passes.Wanted()
		_ = l.Read(f.t.Context()) // Loaded sees the error
		f.passes.Loaded(l)
	}
	f.Run()
}

// commit makes the markers and the visits durable.
func (f *fake) commit() {
	var b commit.Buffer
	f.passes.Encode(&b)
	f.Commit(b.Records...)
	f.passes.Committed()
	pending := f.pending
	f.pending = nil
	for _, complete := range pending {
		complete()
	}
	f.Run()
}

// runUntilIdle loads and commits until the passes have ended, or wait for time to pass.
func (f *fake) runUntilIdle() {
	f.load()
	for f.passes.Changed() || f.Forced || len(f.pending) > 0 {
		f.commit()
	}
}

// retry waits for the time that the passes have asked for, and returns the length of that pause.
func (f *fake) retry() time.Duration {
	f.t.Helper()
	at := f.passes.RetryAt()
	if at == 0 {
		f.t.Fatal("no retry has been requested")
	}
	pause := time.Duration(at-f.Now()) * time.Millisecond
	f.Advance(pause)
	f.passes.Retry()
	f.runUntilIdle()
	return pause
}

// stored returns the marker in the store.
func (f *fake) stored() *storev1.Marker {
	f.t.Helper()
	m := new(storev1.Marker)
	err := f.Store.Inner().Read(f.t.Context(), 0, [][]byte{record.MarkerKey("Till")}, func(_ int, value []byte) {
		if err := proto.Unmarshal(value, m); err != nil {
			f.t.Error(err)
		}
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return m
}

// built reports whether the store says that the kind's one index is complete, and so is kind.Held.
func (f *fake) built() bool {
	indexes := f.stored().GetIndexes()
	return len(indexes) == 2 && indexes[0].GetBuilt() != 0 && indexes[1].GetBuilt() != 0
}

// wantVisits checks the visits since the last check.
func (f *fake) wantVisits(want ...string) {
	f.t.Helper()
	if !slices.Equal(f.visited, want) {
		f.t.Fatalf("got %d visits %.200s, want %d visits %.200s", len(f.visited), fmt.Sprint(f.visited), len(want), fmt.Sprint(want))
	}
	f.visited = nil
}

// wantComplete checks that the stored marker has a complete index, and no pass.
func (f *fake) wantComplete() {
	f.t.Helper()
	if !f.built() || f.stored().GetPass() != nil || f.passes.Busy() {
		f.t.Fatalf("the pass has not ended: the marker is %v", f.stored())
	}
}
