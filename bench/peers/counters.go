//go:build long

package peers

import (
	"fmt"
	"hash/maphash"
	"log/slog"
	"sync"
	"time"

	pactor "github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/cluster"
	"github.com/asynkron/protoactor-go/cluster/clusterproviders/test"
	"github.com/asynkron/protoactor-go/cluster/identitylookup/disthash"
	"github.com/asynkron/protoactor-go/remote"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Counters is a set of counters by key. Add may be called concurrently.
type Counters interface {
	Add(key string, delta int64) (int64, error)
}

// mapShards is the number of mutexes in a Map. That number is far larger than the number of CPUs,
// so callers rarely contend.
const mapShards = 256

// Map stores counters in Go maps that are protected by sharded mutexes.
type Map struct {
	seed   maphash.Seed
	shards [mapShards]mapShard
}

type mapShard struct {
	mu     sync.Mutex
	values map[string]int64 // guarded by mu
	_      [48]byte         // padding against false sharing
}

// NewMap returns an empty map.
func NewMap() *Map {
	m := &Map{seed: maphash.MakeSeed()}
	for i := range m.shards {
		m.shards[i].values = make(map[string]int64)
	}
	return m
}

// Add adds delta and returns the new value.
func (m *Map) Add(key string, delta int64) (int64, error) {
	s := &m.shards[maphash.String(m.seed, key)%mapShards]
	s.mu.Lock()
	value := s.values[key] + delta
	s.values[key] = value
	s.mu.Unlock()
	return value, nil
}

// requestTimeout is the timeout of a Proto.Actor request. No request should take nearly that long.
const requestTimeout = 30 * time.Second

// Actors stores each counter in a Proto.Actor actor. Callers get replies through a Future, which
// is the library's mechanism for requests.
type Actors struct {
	system *pactor.ActorSystem
	pids   map[string]*pactor.PID // read-only after NewActors
}

type (
	addMessage   struct{ delta int64 }
	addedMessage struct{ value int64 }
)

type counterActor struct{ value int64 }

// Receive adds to the counter and replies with the new value.
func (a *counterActor) Receive(c pactor.Context) {
	if m, ok := c.Message().(*addMessage); ok {
		a.value += m.delta
		c.Respond(&addedMessage{a.value})
	}
}

// NewActors spawns one actor per key.
func NewActors(keys []string) *Actors {
	a := &Actors{system: pactor.NewActorSystem(quiet()), pids: make(map[string]*pactor.PID, len(keys))}
	props := pactor.PropsFromProducer(func() pactor.Actor { return new(counterActor) })
	for _, key := range keys {
		a.pids[key] = a.system.Root.Spawn(props)
	}
	return a
}

// Add adds delta and returns the new value. The key must have been passed to NewActors.
func (a *Actors) Add(key string, delta int64) (int64, error) {
	reply, err := a.system.Root.RequestFuture(a.pids[key], &addMessage{delta}, requestTimeout).Result()
	if err != nil {
		return 0, err
	}
	added, ok := reply.(*addedMessage)
	if !ok {
		return 0, fmt.Errorf("peers: the actor answered %T", reply)
	}
	return added.value, nil
}

// Close shuts the actor system down.
func (a *Actors) Close() { a.system.Shutdown() }

// Grains stores each counter in a grain of Proto.Actor's cluster. The cluster has one member and
// uses the in-memory provider. Add makes the same calls as a generated client.
type Grains struct {
	cluster *cluster.Cluster
}

const (
	grainKind = "counter"
	grainAdd  = 0 // the method's index
)

type counterGrain struct{ value int64 }

// Receive does the same work as a generated actor. Receive omits the receive timeout, which would
// cost a timer per message.
func (g *counterGrain) Receive(c pactor.Context) {
	m, ok := c.Message().(*cluster.GrainRequest)
	if !ok || m.GetMethodIndex() != grainAdd {
		return
	}
	request := new(wrapperspb.Int64Value)
	if err := proto.Unmarshal(m.GetMessageData(), request); err != nil {
		c.Respond(cluster.NewGrainErrorResponse(cluster.ErrorReason_INVALID_ARGUMENT, err.Error()))
		return
	}
	g.value += request.GetValue()
	c.Respond(wrapperspb.Int64(g.value))
}

// NewGrains starts a single-member cluster on loopback. Starting the cluster takes a second,
// because the library sleeps when a member starts.
func NewGrains() *Grains {
	props := pactor.PropsFromProducer(func() pactor.Actor { return new(counterGrain) })
	config := cluster.Configure("bench",
		test.NewTestProvider(test.NewInMemAgent()), disthash.New(), remote.Configure("127.0.0.1", 0),
		cluster.WithKinds(cluster.NewKind(grainKind, props)),
		cluster.WithRequestTimeout(requestTimeout))
	g := &Grains{cluster: cluster.New(pactor.NewActorSystem(quiet()), config)}
	g.cluster.StartMember()
	return g
}

// Add adds delta and returns the new value.
func (g *Grains) Add(key string, delta int64) (int64, error) {
	data, err := proto.Marshal(wrapperspb.Int64(delta))
	if err != nil {
		return 0, err
	}
	reply, err := g.cluster.Request(key, grainKind, &cluster.GrainRequest{MethodIndex: grainAdd, MessageData: data})
	if err != nil {
		return 0, err
	}
	added, ok := reply.(*wrapperspb.Int64Value)
	if !ok {
		return 0, fmt.Errorf("peers: the grain answered %T: %v", reply, reply)
	}
	return added.GetValue(), nil
}

// Close stops the member. Close skips the library's graceful shutdown, which would wait another
// two seconds for no benefit.
func (g *Grains) Close() { g.cluster.Shutdown(false) }

// quiet discards the library's log, so that logging does not affect the measurements.
func quiet() pactor.ConfigOption {
	return pactor.WithLoggerFactory(func(*pactor.ActorSystem) *slog.Logger {
		return slog.New(slog.DiscardHandler)
	})
}
