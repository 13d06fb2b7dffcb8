//go:build system

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func operationOf(kind string, value []byte) (*handles.Operation, func(key string)) {
	switch kind {
	case "add":
		q := new(quernv1.CounterServiceAddRequest)
		op := &handles.Operation{Method: handles.CounterAdd, Request: q, Reply: &quernv1.CounterServiceAddResponse{}}
		return op, func(key string) { q.Key, op.Key = key, key }
	case "set":
		q := &quernv1.CounterServiceSetRequest{Value: 77}
		op := &handles.Operation{Method: handles.CounterSet, Request: q, Reply: &quernv1.CounterServiceSetResponse{}}
		return op, func(key string) { q.Key, op.Key = key, key }
	default:
		q := &quernv1.MapServicePutRequest{Value: value}
		op := &handles.Operation{Method: handles.MapPut, Request: q, Reply: &quernv1.MapServicePutResponse{}}
		return op, func(key string) { q.Key, op.Key = key, key }
	}
}

// work runs n operations on random keys, in batches.
func work(b *testing.B, c *client.Client, kind string, names []string, caller, batch, n int) {
	b.Helper()
	ops, keys := make([]*handles.Operation, batch), make([]func(string), batch)
	value := make([]byte, 100)
	for i := range ops {
		ops[i], keys[i] = operationOf(kind, value)
	}
	chance := rand.New(rand.NewPCG(uint64(caller), 1))
	for range n / batch {
		for i := range ops {
			keys[i](names[chance.IntN(len(names))])
		}
		c.InvokeAll(context.Background(), ops)
		for _, op := range ops {
			if op.Err != nil {
				b.Error(op.Err)
				return
			}
		}
	}
}

// BenchmarkNetwork measures operations end to end over loopback, including sessions, with the node
// and the clients in one process.
func BenchmarkNetwork(b *testing.B) {
	for _, kind := range []string{"add", "set", "put"} {
		for _, tt := range []struct {
			store                   string
			callers, clients, batch int
		}{
			{quern.StoreMemory, 1, 1, 1},
			{quern.StoreMemory, 64, 1, 1},
			{quern.StoreMemory, 50, 50, 16},
			{quern.StoreMemory, 50, 50, 128},
			{quern.StoreMemory, 50, 1, 128},
			{quern.StoreMemory, 1, 1, 128},
			{quern.StoreEmbedded, 64, 1, 1},
			{quern.StoreEmbedded, 50, 50, 128},
		} {
			b.Run(fmt.Sprintf("%s/%s/%dx%d/clients=%d", tt.store, kind, tt.callers, tt.batch, tt.clients), func(b *testing.B) {
				to := remotes(b, tt.store, tt.clients, 1)
				names := make([]string, 1000)
				for i := range names {
					names[i] = "k" + strconv.Itoa(i)
				}
				for _, c := range to {
					work(b, c, kind, names, 0, 100, len(names)*3)
				}
				b.ReportAllocs()
				b.ResetTimer()
				cpu := machine.CPUTime()
				var all sync.WaitGroup
				for caller := range tt.callers {
					all.Go(func() { work(b, to[caller%len(to)], kind, names, caller, tt.batch, b.N/tt.callers) })
				}
				all.Wait()
				b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
				operations, frames := uint64(0), uint64(0)
				for _, c := range to {
					operations, frames = operations+c.Stats().Operations, frames+c.Stats().Frames
				}
				b.ReportMetric(float64(operations)/float64(frames), "ops/frame")
			})
		}
	}
}
