//go:build long

package peers

import (
	"context"
	"runtime"
	"strconv"
	"testing"
	"time"
	"unsafe"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// These are the types of the user-defined kinds. The first kind uses the same protobuf message as
// the Proto.Actor grain.

type (
	number = wrapperspb.Int64Value
	total  struct{ Value int64 }
)

var (
	messageAdd = grains.Write[*number, *number]("peers.Message", "Add")
	nestedAdd  = grains.Write[*number, *number]("peers.Nested", "Add")
	structAdd  = grains.Write[int64, int64]("Struct", "Add")
	slowAdd    = grains.Write[int64, int64]("Slow", "Add")
)

func kinds() []*grains.Kind {
	return append(workloadKinds(),
		grains.New("peers.Message", grains.OnWrite(messageAdd, func(s *number, _ *grains.Turn, delta *number) (*number, error) {
			s.Value += delta.GetValue()
			return wrapperspb.Int64(s.GetValue()), nil
		})),
		grains.New("peers.Nested", grains.OnWrite(nestedAdd, func(s *quernv1.CounterEvent, _ *grains.Turn, delta *number) (*number, error) {
			s.Value += delta.GetValue()
			return wrapperspb.Int64(s.GetValue()), nil
		})),
		grains.New("Slow", grains.OnWrite(slowAdd, func(s *total, _ *grains.SlowTurn, delta int64) (int64, error) {
			s.Value += delta
			return s.Value, nil
		})),
		grains.New("Struct", grains.OnWrite(structAdd, func(s *total, _ *grains.Turn, delta int64) (int64, error) {
			s.Value += delta
			return s.Value, nil
		})),
	)
}

// kindCounters returns an add function for each user-defined kind and for the built-in counter.
func kindCounters(ctx context.Context, to handles.Invoker) []kindCounter {
	message := func(m grains.WriteMethod[*number, *number]) addFunc {
		return func(key string, delta int64) (int64, error) {
			sum, err := m.Call(ctx, to, key, wrapperspb.Int64(delta))
			return sum.GetValue(), err
		}
	}
	return []kindCounter{
		{"quern, protobuf kind", int(unsafe.Sizeof(number{})), message(messageAdd)},
		{"quern, struct kind", int(unsafe.Sizeof(total{})), func(key string, delta int64) (int64, error) {
			return structAdd.Call(ctx, to, key, delta)
		}},
		{"quern, counter", 16, adder(ctx, to)},
		{"quern, protobuf kind with a message in its state", int(unsafe.Sizeof(quernv1.CounterEvent{})), message(nestedAdd)},
	}
}

type kindCounter struct {
	name  string
	state int // the size of the state in memory, in bytes
	add   addFunc
}

// TestKindCounters is like TestCounters, for Quern's kinds.
func TestKindCounters(t *testing.T) {
	t.Parallel()
	for _, k := range kindCounters(t.Context(), openNode(t, 0)) {
		t.Run(k.name, func(t *testing.T) { checkCounters(t, k.add, Keys("k", 10)) })
	}
}

// TestCompareKinds measures non-durable, in-process writes to user-defined kinds. The test
// compares those writes with the built-in counter and with a grain in Proto.Actor's cluster.
func TestCompareKinds(t *testing.T) {
	rounds, d := comparison(t)
	keys := Keys("k", 1000)
	peer := NewGrains()
	defer peer.Close()
	load := func(callers int, add addFunc) func(context.Context, time.Duration) (float64, error) {
		return func(_ context.Context, d time.Duration) (float64, error) { return Load(callers, keys, d, add) }
	}
	node := openNode(t, 0)
	var figures table
	for _, callers := range []int{1, 1000} {
		name := callersOf(callers)
		t.Run(name, func(t *testing.T) {
			var all []Contender
			for _, k := range kindCounters(t.Context(), node) {
				all = append(all, Contender{k.name, load(callers, k.add)})
			}
			slow := func(key string, delta int64) (int64, error) { return slowAdd.Call(t.Context(), node, key, delta) }
			all = append(all, Contender{"Proto.Actor grain", load(callers, peer.Add)}, Contender{"quern, handler that may wait", load(callers, slow)})
			result, err := Compare(t.Context(), rounds, d, all...)
			report(t, result, err)
			t.Log("the same rounds, beside the struct kind:")
			if err := result.From(1).Write(t.Output()); err != nil {
				t.Fatal(err)
			}
			figures.compare(name, "struct kind", result, 1, 2, 4)
			figures.compare(name, "protobuf kind", result, 0, 2, 4)
			figures.compare(name, "slow handler", result, 5, 2, 4)
		})
	}
	figures.publish(t)
}

// TestCompareIdleKinds measures the heap that an idle grain uses, not counting its key and the Go
// value that holds its state. For Quern, the test also subtracts the size of the stored records,
// because the memory store keeps the records even for evicted grains.
func TestCompareIdleKinds(t *testing.T) {
	comparison(t)
	const grown, ofPeer = 500_000, 50_000
	keys := Keys("idle:", grown)
	write := func(add addFunc, keys []string) float64 {
		before := heapInUse()
		for _, key := range keys {
			if _, err := add(key, 1); err != nil {
				t.Fatal(err)
			}
		}
		return float64(heapInUse()-before) / float64(len(keys))
	}
	var figures table
	note := func(name string, bytes float64) {
		figures.set(name, "", "bytes beyond key and state", strconv.FormatFloat(bytes, 'f', 0, 64))
	}
	// All nodes stay open, so that memory freed by one measurement does not distort another.
	for i := range kindCounters(t.Context(), nil) {
		resident := kindCounters(t.Context(), openNode(t, 2*grown))[i]
		evicted := kindCounters(t.Context(), openNode(t, 1))[i]
		all, records := write(resident.add, keys), write(evicted.add, keys)
		t.Logf("%s: its state has %d bytes, its record %.0f", resident.name, resident.state, records)
		note(resident.name, all-records-float64(resident.state))
	}
	peer := NewGrains()
	defer peer.Close()
	note("Proto.Actor grain", write(peer.Add, keys[:ofPeer])-float64(unsafe.Sizeof(counterGrain{})))
	figures.publish(t)
	runtime.KeepAlive(keys)
}

func heapInUse() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
