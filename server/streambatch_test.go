package server_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// This backend accepts batches. It rejects commands whose key ends in "busy", and defers commands
// whose key ends in "later". Set the fields before using the backend.
type together struct {
	fake

	// If this channel is not nil, submitted batches are sent to it, and the test finishes them.
	held chan heldBatch
	// If this error is not nil, every command fails with it.
	whole *failure.Error
	// This channel receives the key and sequence number of each command that arrives as a single
	// operation.
	numbers chan string
}

// heldBatch holds the arguments of a call of SubmitCommands.
type heldBatch struct {
	*op.Commands
	places []uint32
}

// SubmitCommands implements op.CommandSubmitter.
func (b *together) SubmitCommands(c *op.Commands, places []uint32) {
	if b.held != nil {
		b.held <- heldBatch{c, slices.Clone(places)}
		return
	}
	b.answer(heldBatch{c, places})
}

func (b *together) answer(c heldBatch) {
	for _, place := range c.places {
		b.run(&c.List[place])
	}
	c.Done.Finished(c.places)
}

func (b *together) run(cmd *op.Command) {
	cmd.Node, cmd.Epoch = origin.Node, origin.Epoch
	op := &handles.Operation{Method: cmd.Method}
	switch op.Method {
	case invoke.CounterGet:
		op.Request, op.Reply = new(quernv1.CounterServiceGetRequest), new(quernv1.CounterServiceGetResponse)
	case invoke.MapGet:
		op.Request, op.Reply = new(quernv1.MapServiceGetRequest), new(quernv1.MapServiceGetResponse)
	default:
		op.Request, op.Reply = new(quernv1.CounterServiceAddRequest), new(quernv1.CounterServiceAddResponse)
	}
	err := proto.Unmarshal(cmd.Request, op.Request)
	op.Key = op.Request.(interface{ GetKey() string }).GetKey()
	switch {
	case b.whole != nil:
		cmd.Err = b.whole
	case err != nil || op.Method == invoke.LockAcquire || strings.HasSuffix(op.Key, "later") || keyspace.Shard(op.Key, b.Shards()) != cmd.Shard:
		cmd.Left = true
	case strings.HasSuffix(op.Key, "busy"):
		cmd.Err = failure.New(failure.Overloaded, "busy")
	default:
		_ = b.Invoke(context.Background(), op)
		cmd.Reply, _ = proto.MarshalOptions{}.MarshalAppend(cmd.Reply, op.Reply)
	}
}

// Submit implements server.Backend. It receives the deferred commands.
func (b *together) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	if b.numbers != nil {
		b.numbers <- op.Key + " " + string(rune('0'+op.Session.Number))
	}
	b.fake.Submit(op, deadline, done)
}

// These are the method references used in batches, in addition to 1, which stands for CounterAdd.
const (
	refGet     = 2
	refAcquire = 3
	refMapGet  = 4
	refNone    = 9
)

var batchMethods = &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{
	{Ref: refGet, Procedure: invoke.CounterGet.Procedure},
	{Ref: refAcquire, Procedure: invoke.LockAcquire.Procedure},
	{Ref: refMapGet, Procedure: invoke.MapGet.Procedure},
}}

// batch returns a batch of adds to the given keys.
func batch(id uint64, keys ...string) *quernv1.StreamBatch { return batchOf(id, 1, nil, keys...) }

// batchOf is like batchFrame, but returns the batch as a message with the given ID.
func batchOf(id uint64, method uint16, change func(place int, c *wire.Command), keys ...string) *quernv1.StreamBatch {
	var frame quernv1.GrainServiceStreamRequest
	if err := proto.Unmarshal(batchFrame(method, change, keys...), &frame); err != nil {
		panic(err)
	}
	frame.Batches[0].Id = id
	return frame.GetBatches()[0]
}

func batches(all ...*quernv1.StreamBatch) *quernv1.GrainServiceStreamRequest {
	return &quernv1.GrainServiceStreamRequest{Batches: all}
}

// An outcome is the result of a command: a failure reason or a value.
type outcome struct {
	reason string
	value  int64
}

// receiveAll receives the replies to n commands, and returns them by batch ID and index.
func receiveAll(t *testing.T, receive func() *quernv1.GrainServiceStreamResponse, n int) map[uint64]map[uint32]outcome {
	t.Helper()
	all := make(map[uint64]map[uint32]outcome)
	take := func(id uint64, place uint32, reply []byte, e *quernv1.StreamError) {
		var add quernv1.CounterServiceAddResponse
		if err := proto.Unmarshal(reply, &add); err != nil {
			t.Error(err)
		}
		if all[id] == nil {
			all[id] = make(map[uint32]outcome)
		}
		if _, twice := all[id][place]; twice {
			t.Errorf("%d in %d is answered twice", place, id)
		}
		all[id][place] = outcome{e.GetReason(), add.GetValue()}
		n--
	}
	for n > 0 {
		m := receive()
		for _, r := range m.GetReplies() {
			take(r.GetId(), r.GetPlace(), r.GetReply(), r.GetError())
		}
		for _, b := range m.GetBatches() {
			skip := make(map[int]bool)
			for _, place := range b.GetLater() {
				skip[int(place)] = true
			}
			for _, e := range b.GetErrors() {
				skip[int(e.GetPart())] = true
				take(b.GetId(), e.GetPart(), nil, e.GetError())
			}
			for place, reply := range b.GetReplies() {
				if len(b.GetPlaces()) > 0 {
					place = int(b.GetPlaces()[place])
				}
				if !skip[place] {
					take(b.GetId(), uint32(place), reply, nil)
				}
			}
		}
	}
	return all
}

// frames is a stream backed by channels.
type frames struct {
	ctx      context.Context
	end      context.CancelFunc
	up, down chan []byte
}

func (f *frames) Context() context.Context { return f.ctx }
func (f *frames) Close()                   { f.end() }

// Send implements wire.Stream.
func (f *frames) Send(b []byte) error {
	select {
	case f.down <- append([]byte(nil), b...):
		return nil
	case <-f.ctx.Done():
		return f.ctx.Err()
	}
}

// Recv implements wire.Stream.
func (f *frames) Recv() ([]byte, error) {
	select {
	case b, more := <-f.up:
		if !more {
			return nil, io.EOF
		}
		return b, nil
	case <-f.ctx.Done():
		return nil, f.ctx.Err()
	}
}

// TestBatches checks that each command of a batch is answered exactly once, whatever the command's
// outcome. Afterwards, neither the stream nor the node may count anything as in flight.
func TestBatches(t *testing.T) {
	t.Parallel()
	ok := func(values ...int64) (all []outcome) {
		for _, v := range values {
			all = append(all, outcome{value: v})
		}
		return all
	}
	refused := func(reason failure.Reason, n int) (all []outcome) {
		for range n {
			all = append(all, outcome{reason: reason.String()})
		}
		return all
	}
	wait, err := proto.Marshal(&quernv1.LockServiceAcquireRequest{Key: "{k}l", Owner: "o", Wait: durationpb.New(time.Second)})
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		keys     []string  // by default, two keys of one shard, each twice
		methods  [4]uint16 // by default, CounterAdd
		change   func(*quernv1.StreamBatch)
		whole    *failure.Error
		unmarked bool // the session lacks marks_resent
		want     []outcome
		single   string // the commands that arrive as single operations, with their sequence numbers
	}{
		"all run":         {want: ok(1, 2, 1, 2)},
		"one left":        {change: func(b *quernv1.StreamBatch) { b.Requests[1] = batch(1, "{k}later").Requests[0] }, want: ok(1, 1, 1, 2), single: "{k}later 4"},
		"one refused":     {change: func(b *quernv1.StreamBatch) { b.Requests[1] = batch(1, "{k}busy").Requests[0] }, want: []outcome{{value: 1}, {reason: "OVERLOADED"}, {value: 1}, {value: 2}}},
		"another's key":   {change: func(b *quernv1.StreamBatch) { b.Requests[1] = batch(1, "other").Requests[0] }, want: []outcome{{value: 1}, {reason: "INVALID_FIELD"}, {value: 1}, {value: 2}}},
		"invalid UTF-8":   {change: func(b *quernv1.StreamBatch) { b.Requests[1] = []byte("\x0a\x04{k}\xff") }, want: []outcome{{value: 1}, {reason: "INVALID_FIELD"}, {value: 1}, {value: 2}}},
		"no request":      {change: func(b *quernv1.StreamBatch) { b.Requests[1] = []byte{0xff} }, want: []outcome{{value: 1}, {reason: "INVALID_FIELD"}, {value: 1}, {value: 2}}},
		"no method":       {methods: [4]uint16{refNone, refNone, refNone, refNone}, want: refused(failure.UnknownMethod, 4)},
		"one has none":    {methods: [4]uint16{1: refNone, 2: refGet}, want: []outcome{{value: 1}, {reason: "UNKNOWN_METHOD"}, {value: 0}, {value: 1}}},
		"one may wait":    {methods: [4]uint16{3: refAcquire}, change: func(b *quernv1.StreamBatch) { b.Requests[3] = wait }, want: []outcome{{value: 1}, {value: 2}, {value: 1}, {reason: "INVALID_FIELD"}}},
		"no session":      {keys: []string{"z", "z"}, want: refused(failure.SessionExpired, 2)},
		"an old client":   {unmarked: true, want: refused(failure.UnknownMethod, 4)},
		"they all failed": {whole: failure.New(failure.OutcomeUnknown, "cut off"), want: refused(failure.OutcomeUnknown, 4)},
		"all left":        {keys: []string{"{k}later", "{k}later"}, want: ok(1, 2), single: "{k}later 3,{k}later 4"},
	} {
		for way, to := range map[string]func() *together{
			"at once": func() *together { return new(together) },
			"later":   func() *together { return &together{held: make(chan heldBatch, 1)} },
		} {
			t.Run(name+", "+way, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					b := to()
					b.whole, b.numbers = row.whole, make(chan string, 8)
					keys := row.keys
					if keys == nil {
						keys = []string{"{k}a", "{k}a", "{k}b", "{k}b"}
					}
					in := batchOf(1, 1, func(place int, c *wire.Command) {
						c.Method = cmp.Or(row.methods[place], c.Method)
						c.Number = uint64(3 + place)
					}, keys...)
					if row.change != nil {
						row.change(in)
					}
					s := server.New(server.Config{Backend: b})
					f := &frames{up: make(chan []byte), down: make(chan []byte)}
					f.ctx, f.end = context.WithCancel(t.Context())
					k := &testStream{t: t, link: f}
					serve, counts := s.Open(f)
					over := make(chan error, 1)
					go func() { over <- serve() }()
					_ = k.receive()
					k.send(&quernv1.GrainServiceStreamRequest{
						Methods:  append([]*quernv1.StreamMethod{{Ref: 1, Procedure: invoke.CounterAdd.Procedure}}, batchMethods.GetMethods()...),
						Sessions: []*quernv1.StreamSession{{Shard: keyspace.Shard("{k}", 256), Id: make([]byte, 16), MarksResent: !row.unmarked}},
					})
					k.send(batches(in))
					if b.held != nil {
						synctest.Wait()
						select {
						case c := <-b.held:
							b.answer(c)
						default:
						}
					}
					got := receiveAll(t, k.receive, len(row.want))[1]
					for place, want := range row.want {
						if got[uint32(place)] != want {
							t.Errorf("%d was answered %v, not %v", place, got[uint32(place)], want)
						}
					}
					synctest.Wait()
					if pending, unsent, bytes, calls := counts(); pending != 0 || unsent != 0 || bytes != 0 || calls != 0 {
						t.Errorf("%d operations, %d answers, %d bytes and %d calls are under way", pending, unsent, bytes, calls)
					}
					close(b.numbers)
					var single []string
					for one := range b.numbers {
						single = append(single, one)
					}
					if all := strings.Join(single, ","); row.single != "" && all != row.single {
						t.Errorf("%q came by themselves", all)
					}
					close(f.up)
					if err := <-over; err != nil && !errors.Is(err, io.EOF) {
						t.Error(err)
					}
				})
			})
		}
	}
}

func (f *frames) send(b []byte) error { f.up <- b; return nil }
func (f *frames) recv() ([]byte, error) {
	return <-f.down, nil
}
func (f *frames) closeSend() error                       { close(f.up); return nil }
func (f *frames) ended(err error) (*failure.Error, bool) { return errors.AsType[*failure.Error](err) }

// TestRejectedCallsOfAStreamAreReported fills a node, and sends it a batch and a single operation.
func TestRejectedCallsOfAStreamAreReported(t *testing.T) { overBoth(t, rejectedCallsAreReported) }

func rejectedCallsAreReported(t *testing.T, openStream streamOpener) {
	t.Helper()
	b := &together{held: make(chan heldBatch, 1)}
	var overloaded atomic.Int32
	k := openStream(t, start(t, b, func(c *server.Config) {
		c.MaxInFlight = 1
		c.Failed = func(_ *handles.Method, reason failure.Reason) {
			if reason == failure.Overloaded {
				overloaded.Add(1)
			}
		}
	}))
	k.send(batches(batch(1, "{k}a"), batch(2, "{k}b", "{k}c")))
	receiveAll(t, k.receive, 2)
	k.send(operations(addOf(t, 3, "d")))
	k.receive()
	if got := overloaded.Load(); got != 3 {
		t.Errorf("%d of 3 rejected calls were reported", got)
	}
	b.answer(<-b.held)
}

// TestBatchesAreBounded checks that a batch counts as one call in the limiter, and that each of
// the batch's commands counts against the window.
func TestBatchesAreBounded(t *testing.T) { overBoth(t, batchesAreBounded) }

func batchesAreBounded(t *testing.T, openStream streamOpener) {
	t.Helper()
	b := &together{held: make(chan heldBatch, 64)}
	k := openStream(t, start(t, b, func(c *server.Config) { c.MaxInFlight = 2 }))
	k.send(batches(batch(1, "{k}a", "{k}b"), batch(2, "{k}c"), batch(3, "{k}d", "{k}e")))
	if got := receiveAll(t, k.receive, 2)[3]; got[0].reason != "OVERLOADED" || got[1].reason != "OVERLOADED" {
		t.Errorf("a node with room for 2 calls answers the third one %v", got)
	}
	for range 2 {
		b.answer(<-b.held)
	}
	for id, all := range receiveAll(t, k.receive, 3) {
		for place, got := range all {
			if got.reason != "" {
				t.Errorf("%d in %d: %v", place, id, got)
			}
		}
	}

	k = openStream(t, start(t, b))
	keys := slices.Repeat([]string{"{k}a"}, 256)
	most := (int(k.hello.GetWindow()) + 2*int(k.hello.GetShards())) / len(keys) // includes the allowance for session requests
	for id := range most + 1 {
		k.send(batches(batch(uint64(id)+1, keys...)))
	}
	if got := k.reason(); got != failure.Overloaded {
		t.Errorf("past the window the stream ended with %v", got)
	}
	for range most {
		b.answer(<-b.held) // the client is gone, so nobody receives this reply
	}
}

// TestReservedFormsAreRefused sends a column, and a batch that has the reserved fields instead of commands.
func TestReservedFormsAreRefused(t *testing.T) { overBoth(t, reservedFormsAreRefused) }

func reservedFormsAreRefused(t *testing.T, openStream streamOpener) {
	t.Helper()
	b := &together{held: make(chan heldBatch, 1), numbers: make(chan string, 1)}
	s := start(t, b)
	for name, frame := range map[string]string{
		"column": "\x4a\x0b\x08\x01\x10\x01\x18\x07\x20\x01\x42\x01k",
		"batch":  "\x52\x0b\x08\x01\x10\x07\x38\x01\x42\x03\x0a\x01k",
	} {
		k := openStream(t, s)
		if err := k.link.send([]byte(frame)); err != nil {
			t.Fatal(err)
		}
		_, err := k.link.recv()
		if e, ok := k.link.ended(err); !ok || e.Reason != failure.InvalidField || !strings.HasSuffix(e.Message, "upgrade the client") {
			t.Errorf("%s: the stream ended with %v", name, err)
		}
		if len(b.held)+len(b.numbers) > 0 {
			t.Errorf("%s: the backend got a call", name)
		}
	}
}

// TestLargeBatches sends many batches with potentially large replies from a client that reads
// nothing. The server must start only a limited number of those batches.
func TestLargeBatches(t *testing.T) { overBoth(t, largeBatches) }

func largeBatches(t *testing.T, openStream streamOpener) {
	t.Helper()
	const asked, most = 2000, 256 // each reply has 64 KiB, so 256 replies take 16 MiB
	b := &together{held: make(chan heldBatch, asked)}
	k := openStream(t, start(t, b))
	k.send(batchMethods)
	m := batches(batchOf(asked+1, refNone, nil, ""))
	for id := range uint64(asked / 10) {
		m.Batches = append(m.Batches, batchOf(id+1, refMapGet, nil, slices.Repeat([]string{"{k}a"}, 10)...))
	}
	k.send(m)
	_ = receiveAll(t, k.receive, 1) // the reply is sent when the reader blocks or finishes the frame
	if begun := len(b.held) * 10; begun > most+10 {
		t.Errorf("%d reads were begun", begun)
	}
	for range asked / 10 {
		b.answer(<-b.held)
	}
	_ = receiveAll(t, k.receive, asked)
}
