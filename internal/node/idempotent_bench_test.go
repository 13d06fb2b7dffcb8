package node_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/sys/machine"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// BenchmarkIdempotentWrites measures counter adds that have an idempotency key, over a loopback
// stream, with the node and the client in one process. The client never puts such writes into
// batches, so the throughput depends on the server grouping a frame's operations by shard.
func BenchmarkIdempotentWrites(b *testing.B) {
	keys := make([]string, 10_000)
	for i := range keys {
		keys[i] = "k" + strconv.Itoa(i)
	}
	for _, tt := range []struct{ callers, pipeline int }{{64, 1}, {50, 16}, {50, 128}} {
		b.Run(fmt.Sprintf("callers=%d/pipeline=%d", tt.callers, tt.pipeline), func(b *testing.B) {
			c := dialMemoryNode(b)
			addIdempotently(b, c, keys, tt.callers, 100, len(keys)) // activates every grain
			b.ReportAllocs()
			b.ResetTimer()
			cpu := machine.CPUTime()
			var callers sync.WaitGroup
			for caller := range tt.callers {
				callers.Go(func() { addIdempotently(b, c, keys, caller, tt.pipeline, b.N/tt.callers) })
			}
			callers.Wait()
			b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
		})
	}
}

// dialMemoryNode starts a node on the memory store and returns a client with one connection to the
// node.
func dialMemoryNode(b *testing.B) *client.Client {
	b.Helper()
	n, err := node.Open(b.Context(), node.Config{Store: node.StoreMemory, Listen: "127.0.0.1:0"})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = n.Close(context.Background()) })
	c, err := client.DialWith(b.Context(), n.GRPCAddr(), client.Options{Connections: 1})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = c.Close() })
	return c
}

// addIdempotently sends n adds, each with a new idempotency key. The argument pipeline is the
// number of adds that a caller sends together.
func addIdempotently(b *testing.B, c *client.Client, keys []string, caller, pipeline, n int) {
	b.Helper()
	ops := make([]*handles.Operation, pipeline)
	requests := make([]quernv1.CounterServiceAddRequest, pipeline)
	for i := range ops {
		ops[i] = &handles.Operation{Method: handles.CounterAdd, Request: &requests[i], Reply: &quernv1.CounterServiceAddResponse{}}
	}
	const stride = 7919 // a prime, so that every key is visited
	at, prefix := caller*stride, strconv.Itoa(caller)+"-"
	for sent := 0; sent < n; sent += pipeline {
		round := ops[:min(pipeline, n-sent)]
		for i, op := range round {
			at = (at + stride) % len(keys)
			op.Key, op.IdempotencyKey = keys[at], prefix+strconv.Itoa(sent+i)
			requests[i].Key, requests[i].IdempotencyKey = op.Key, op.IdempotencyKey
		}
		c.InvokeAll(b.Context(), round)
		for _, op := range round {
			if op.Err != nil {
				b.Error(op.Err)
				return
			}
		}
	}
}
