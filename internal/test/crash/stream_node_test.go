package crash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/grains/transaction"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/memory"
)

// faultShards is the number of shards in a simulated node.
const faultShards = 4

// breaks injects bugs into a node by wrapping the node's components, to check that the tests
// detect the bugs. Nil fields have no effect.
type breaks struct {
	store func(storage.Store) storage.Store
	kind  func(actors.Kind) actors.Kind
	// This kind replaces the built-in transaction kind.
	transaction actors.Kind
	backend     func(server.Backend) server.Backend
	// inFlight limits the node's concurrent operations. Zero means the default.
	inFlight int
}

// streamNode is a node that is assembled from the real components, but has no listeners and uses
// an in-memory disk.
type streamNode struct {
	store   storage.Store
	runtime *actors.Runtime
	server  *server.Server
	answers *firstAnswers
}

// startNode starts a node on a disk. If disk is nil, the node uses the memory store.
func startNode(ctx context.Context, disk vfs.FS, b breaks, answers *firstAnswers) (*streamNode, error) {
	n := &streamNode{store: memory.New(faultShards), answers: answers}
	if disk != nil {
		store, err := embedded.Open(ctx, embedded.Options{
			Dir: "data", Shards: faultShards, FS: errorfs.Wrap(disk, errorfs.InjectorFunc(syncSlowly)), MinFreeBytes: -1,
			TailBytes: 8 << 10, GrowBytes: 1 << 10, CacheBytes: 1 << 20, // small sizes cause many checkpoints and files
		})
		if err != nil {
			return nil, err
		}
		n.store = store
	}
	if b.store != nil {
		n.store = b.store(n.store)
	}
	var err error
	kinds := []actors.Kind{counter.Kind{}, lock.Kind{}, mapentry.Kind{}}
	if b.kind != nil {
		for i, k := range kinds {
			kinds[i] = b.kind(k)
		}
	}
	kinds = append(kinds, cmp.Or[actors.Kind](b.transaction, transaction.Kind{}))
	n.runtime, err = actors.New(actors.Config{Store: n.store, Kinds: kinds, ResidentLimit: 8 * faultShards})
	if err != nil {
		return nil, err
	}
	if err := n.runtime.Start(ctx); err != nil {
		return nil, err
	}
	claims := make([]actors.Claim, faultShards)
	for i := range claims {
		claims[i] = actors.Claim{Shard: uint32(i), Epoch: 1 + cluster.BaseEpoch(time.Now(), 0)}
	}
	if err := n.runtime.Activate(ctx, claims); err != nil {
		return nil, err
	}
	var back server.Backend = &faultBackend{runtime: n.runtime, answers: answers}
	if b.backend != nil {
		back = b.backend(back)
	}
	n.server = server.New(server.Config{Backend: back, MaxInFlight: b.inFlight})
	return n, n.server.Start(ctx)
}

// syncSlowly delays the syncs of the journal and of Pebble's tables, so that the power can be cut
// during a commit or a checkpoint. Pebble syncs its other files while it holds a mutex, and the
// bubble's clock stops while a goroutine waits for a mutex.
func syncSlowly(o errorfs.Op) error {
	if o.Kind == errorfs.OpFileSyncData && (!strings.Contains(o.Path, "states") || strings.HasSuffix(o.Path, ".sst")) {
		pauseFor(time.Millisecond)
	}
	return nil
}

// stop stops the node gracefully.
func (n *streamNode) stop(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := errors.Join(n.server.Stop(ctx), n.runtime.Stop(ctx), n.store.Close(ctx)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// faultBackend connects a runtime to its server, as node.Node does. It implements only the methods
// that streams need.
type faultBackend struct {
	server.Backend

	runtime *actors.Runtime
	answers *firstAnswers
}

func (b *faultBackend) SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) func(bool) {
	return b.submit(op, deadline, done).Cancel
}

func (b *faultBackend) EndWaits() { b.runtime.EndWaits() }

func (b *faultBackend) Watch(ctx context.Context, w *handles.Watch) error {
	return b.runtime.Watch(ctx, keyspace.Shard(w.Key, faultShards), w.Method.Kind, w.Key, w.Idle, w.Each)
}

func (b *faultBackend) Name() string   { return "node" }
func (b *faultBackend) Shards() uint32 { return faultShards }
func (b *faultBackend) Ready() error   { return nil }

func (b *faultBackend) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{}, nil
}

func (b *faultBackend) Routes(context.Context, uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	return &quernv1.ClusterServiceRoutesResponse{}, nil
}

func (b *faultBackend) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	b.submit(op, deadline, done)
}

func (b *faultBackend) submit(op *handles.Operation, deadline time.Time, done op.Completer) *actors.Ticket {
	shard := keyspace.Shard(op.Key, faultShards)
	op.Origin = handles.Origin{Node: b.Name(), Shard: shard}
	return b.runtime.Submit(shard, b.operation(op), deadline, &recording{b.answers, op, op.Session, done})
}

func (*faultBackend) operation(op *handles.Operation) *actors.Operation {
	return &actors.Operation{
		Kind: op.Method.Kind, Key: op.Key, Method: op.Method.Procedure,
		IdempotencyKey: op.IdempotencyKey, Session: op.Session, Memo: op.Memo, Guard: op.Guard(),
		Command: op.Request, Reply: op.Reply,
	}
}

func (b *faultBackend) OpenSession(shard uint32, done func(string, uint64, error)) {
	b.runtime.OpenSession(shard, done)
}

func (b *faultBackend) CloseSession(shard uint32, id string, done func(uint64, error)) {
	b.runtime.CloseSession(shard, id, done)
}

// firstAnswers records the first reply for each session and sequence number, across restarts of
// the node. The recorder reports any later reply that differs.
type firstAnswers struct {
	mu      sync.Mutex // guards the fields below
	first   map[handles.Session]string
	repeats int
	wrong   []string
	// This flag is true after the node has crashed. The node's replies then reach no client, so
	// they are ignored.
	deaf bool
}

func newFirstAnswers() *firstAnswers { return &firstAnswers{first: make(map[handles.Session]string)} }

func (f *firstAnswers) setDeaf(deaf bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.deaf = deaf
}

// recording is a completer that records an operation's reply before passing the reply to the
// server.
type recording struct {
	to    *firstAnswers
	op    *handles.Operation
	place handles.Session
	done  op.Completer
}

func (r *recording) Completed(epoch uint64, err error) {
	if r.place.ID != "" && err == nil {
		reply, broken := proto.MarshalOptions{Deterministic: true}.Marshal(r.op.Reply)
		if broken != nil {
			panic(broken)
		}
		r.to.note(r.place, reply)
	}
	r.done.Completed(epoch, err)
}

// note records the encoded reply for a session and sequence number.
func (f *firstAnswers) note(place handles.Session, b []byte) {
	place.Settled, place.SettledOther = 0, 0
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.deaf {
		return
	}
	first, again := f.first[place]
	switch {
	case !again:
		f.first[place] = string(b)
	default:
		f.repeats++
		if first != string(b) {
			f.wrong = append(f.wrong, fmt.Sprintf("number %d of session %x was answered %x, then %x", place.Number, place.ID, first, b))
		}
	}
}
