package node_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// BenchmarkStreamNode measures how much a pipelined counter add costs the node, excluding the
// client's cost. The benchmark uses streams without a network, and frames that were encoded in
// advance.
func BenchmarkStreamNode(b *testing.B) {
	for _, tt := range []struct{ streams, batch, ahead int }{
		{1, 1, 64}, {50, 16, 1}, {50, 128, 1}, {1, 128, 50}, {1, 3200, 2},
	} {
		b.Run(fmt.Sprintf("streams=%d/batch=%d/ahead=%d", tt.streams, tt.batch, tt.ahead), func(b *testing.B) {
			n := startLoaded(b)
			all := make([]*loadStream, tt.streams)
			for i := range all {
				all[i] = newLoadStream(n, i, tt.batch, tt.ahead)
				n.serve(all[i])
			}
			b.ReportAllocs()
			var rounds []float64 // CPU time per operation
			// Build the frames outside the measurement.
			for left := b.N; left > 0; {
				b.StopTimer()
				frames := min(max(1, left/tt.batch/tt.streams), max(1, 8_000/tt.batch/tt.streams))
				n.settle()
				for _, s := range all {
					s.prepare(frames)
				}
				left -= frames * tt.batch * tt.streams
				before := int64(machine.CPUTime())
				b.StartTimer()
				var running sync.WaitGroup
				for _, s := range all {
					running.Go(s.run)
				}
				running.Wait()
				b.StopTimer()
				rounds = append(rounds, float64(int64(machine.CPUTime())-before)/float64(frames*tt.batch*tt.streams))
				b.StartTimer()
			}
			// Other programs on the machine disturb most of the rounds.
			slices.Sort(rounds)
			b.ReportMetric(rounds[len(rounds)/2], "cpu-ns/op")
			b.ReportMetric(rounds[len(rounds)/10], "best-cpu-ns/op")
			b.StopTimer()
		})
	}
}

// loaded is a node with a server, but no network.
type loaded struct {
	*node.Node

	b      *testing.B
	server *server.Server
	names  []string
	// These fields describe the sessions that all streams share. The first field holds the encoded
	// frame parts that select the sessions. The others hold, for each shard, the last sequence
	// number used and the last one settled.
	sessions         []byte
	numbers, settled []uint64
}

func (*loaded) Ready() error { return nil }

func startLoaded(b *testing.B) *loaded {
	b.Helper()
	engine, err := node.Open(b.Context(), node.Config{Store: node.StoreMemory})
	if err != nil {
		b.Fatal(err)
	}
	n := &loaded{Node: engine, b: b, names: make([]string, 1000), numbers: make([]uint64, engine.Shards())}
	for i := range n.names {
		n.names[i] = "key:" + strconv.Itoa(1_000_000_000+i)
		// Activate each grain first, because an operation that has to load its grain is answered
		// out of order.
		if _, err := handles.NewCounter(n, n.names[i]).Add(b.Context(), 1); err != nil {
			b.Fatal(err)
		}
	}
	for shard := range n.Shards() {
		opened := make(chan string, 1)
		n.OpenSession(shard, func(id string, _ uint64, err error) {
			if err != nil {
				b.Error(err)
			}
			opened <- id
		})
		n.sessions = wire.AppendSession(n.sessions, shard, <-opened, false)
	}
	n.server = server.New(server.Config{Backend: n})
	if err := n.server.Start(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		_ = n.server.Stop(context.Background())
		_ = engine.Close(context.Background())
	})
	return n
}

func (n *loaded) serve(s *loadStream) {
	var serving sync.WaitGroup
	serving.Go(func() { _ = n.server.ServeStream(s) })
	n.b.Cleanup(func() {
		close(s.in)
		serving.Wait()
	})
	s.in <- wire.AppendMethod(slices.Clip(n.sessions), 1, handles.CounterAdd.Procedure)
}

// settle marks all sequence numbers as settled. No operation may be in flight.
func (n *loaded) settle() { n.settled = append(n.settled[:0], n.numbers...) }

// A loadStream is a client's stream of adds. Its field named ahead limits the number of frames in
// flight. Its field named batch is the number of operations per frame.
type loadStream struct {
	node         *loaded
	batch, ahead int
	frames       [][]byte
	at           int
	in           chan []byte
	answers      chan int
}

func newLoadStream(n *loaded, place, batch, ahead int) *loadStream {
	return &loadStream{
		node: n, batch: batch, ahead: ahead, at: place * 7919,
		in: make(chan []byte, ahead+1), answers: make(chan int, 1024),
	}
}

func (s *loadStream) prepare(frames int) {
	s.frames = s.frames[:0]
	request := &quernv1.CounterServiceAddRequest{Delta: proto.Int64(1)}
	var wide wire.WideBatch
	for range frames {
		var frame, requests []byte
		for i := range s.batch {
			s.at = (s.at + 7919) % 1_000_003
			request.Key = s.node.names[s.at%len(s.node.names)]
			encoded, _ := proto.Marshal(request)
			requests = wire.AppendBatchRequest(requests, encoded)
			c := wire.Command{Hash: uint16(keyspace.Shard(request.Key, keyspace.MaxShards)), Method: 1}
			shard := c.Shard(s.node.Shards())
			s.node.numbers[shard]++
			c.Number, c.Settled = s.node.numbers[shard], s.node.settled[shard]
			wide.Add(&c)
			if wide.Len() == wire.MaxBatch || i == s.batch-1 {
				frame = append(wide.Append(frame, &wire.Batch{ID: uint64(i) + 1}, len(requests)), requests...)
				requests = requests[:0]
				wide.Reset()
			}
		}
		s.frames = append(s.frames, frame)
	}
}

// run sends the frames and counts the replies.
func (s *loadStream) run() {
	owed := 0
	for _, f := range s.frames {
		for owed > (s.ahead-1)*s.batch {
			owed -= <-s.answers
		}
		s.in <- f
		owed += s.batch
	}
	for owed > 0 {
		owed -= <-s.answers
	}
}

func (*loadStream) Context() context.Context { return context.Background() }
func (*loadStream) Close()                   {}

func (s *loadStream) Recv() ([]byte, error) {
	b, ok := <-s.in
	if !ok {
		return nil, io.EOF
	}
	return b, nil
}

// Send counts the replies, which must not be failures.
func (s *loadStream) Send(b []byte) error {
	replies := 0
	var r wire.BatchReply
	for len(b) > 0 {
		field, _, n := protowire.ConsumeTag(b)
		part, m := protowire.ConsumeBytes(b[n:])
		b = b[n+m:]
		if field == 4 { // a deferred operation is answered separately
			replies++
		}
		if field != 7 {
			continue
		}
		if err := wire.ReadBatchReply(part, &r); err != nil || len(r.Errors) > 0 {
			s.node.b.Errorf("%v, %d failures", err, len(r.Errors))
		}
		replies += len(r.Replies) - len(r.Later)
	}
	if replies > 0 {
		s.answers <- replies
	}
	return nil
}
