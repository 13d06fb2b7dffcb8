package routing_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// scriptedOwner is the stream to a node that owns shards 1 and 2. The test writes the replies.
type scriptedOwner struct {
	*silentStream

	t *testing.T

	mu       sync.Mutex        // guards the fields below
	sessions map[uint32]string // by reference number
	batches  []wire.Batch
	named    [][]string // for each batch, the session of each command
	singles  []*quernv1.StreamOperation
}

// Send implements wire.Stream.
func (s *scriptedOwner) Send(frame []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var m quernv1.GrainServiceStreamRequest
	if err := proto.Unmarshal(frame, &m); err != nil {
		s.t.Error(err)
	}
	for _, session := range m.GetSessions() {
		s.sessions[session.GetRef()] = string(session.GetId())
	}
	s.singles = append(s.singles, m.GetOperations()...)
	for _, b := range m.GetBatches() {
		var in wire.Batch
		if encoded, err := proto.Marshal(b); err != nil || wire.ReadBatch(encoded, &in) != nil {
			s.t.Errorf("cannot read the batch %v", b)
		}
		var named []string
		for _, c := range in.Commands {
			named = append(named, s.sessions[uint32(c.Session)])
		}
		s.batches, s.named = append(s.batches, in), append(s.named, named)
	}
	return nil
}

// received waits until the link is idle, and returns the last batch and its sessions.
func (s *scriptedOwner) received() (wire.Batch, []string) {
	s.t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.batches) == 0 {
		s.t.Fatal("the owner has received no batch")
	}
	return s.batches[len(s.batches)-1], s.named[len(s.named)-1]
}

// answer sends a reply, and waits until the link has handled it.
func (s *scriptedOwner) answer(reply *quernv1.StreamBatchReply) {
	s.t.Helper()
	frame, err := proto.Marshal(&quernv1.GrainServiceStreamResponse{
		Origins: []*quernv1.StreamOrigin{{Shard: 1, Epoch: 11, Node: "b"}, {Shard: 2, Epoch: 12, Node: "b"}},
		Batches: []*quernv1.StreamBatchReply{reply},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.hello <- frame
	synctest.Wait()
}

// linked returns a node that has a link to a scriptedOwner. An operation that is never answered
// takes one slot of the owner's window.
func linked(t *testing.T, window uint32) (*node, *scriptedOwner) {
	t.Helper()
	hello := &quernv1.StreamHello{Node: "b", Shards: shards, Window: window, MaxFrameBytes: 1 << 20, ClusterId: inCluster[:]}
	s := &scriptedOwner{silentStream: greeting(hello), t: t, sessions: make(map[uint32]string)}
	var first sync.Once
	n := alone(t, func(context.Context, string) (f wire.Stream, err error) {
		err = errors.New("cut")
		first.Do(func() { f, err = s, nil })
		return f, err
	})
	t.Cleanup(func() { n.end(t) })
	n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
	n.Learn(2, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
	n.Submit(addOf(keyOf(1, 0)), time.Time{}, nothing{})
	synctest.Wait()
	return n, s
}

// forwarding is a batch that records the results of its commands.
type forwarding struct {
	op.Commands

	mu      sync.Mutex
	results []string // by place; guarded by mu
}

func forward(n *node, list ...op.Command) *forwarding {
	f := &forwarding{results: make([]string, len(list))}
	f.List, f.Done = list, f
	ann := &callinfo.Info{User: "ann"}
	var places []uint32
	for place := range slices.Backward(list) { // so that a place differs from the index in the forwarded batch
		places = append(places, uint32(place))
		list[place].Info = cmp.Or(list[place].Info, ann)
	}
	n.SubmitCommands(&f.Commands, places)
	clear(places)
	return f
}

// Finished implements op.Finisher. A place that is reported twice has two results.
func (f *forwarding) Finished(places []uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, place := range places {
		switch cmd := &f.List[place]; {
		case cmd.Left && cmd.MaybeApplied:
			f.results[place] += "left, maybe applied"
		case cmd.Left:
			f.results[place] += "left"
		case cmd.Err != nil:
			f.results[place] += cmd.Err.Reason.String()
		default:
			f.results[place] += fmt.Sprintf("%s from %s in %d", cmd.Reply, cmd.Node, cmd.Epoch)
		}
	}
}

func (f *forwarding) has(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Equal(f.results, want) {
		t.Errorf("the results are %q, want %q", f.results, want)
	}
}

// mixedCommands returns two numbered writes on different shards, a read, and a write without a
// number.
func mixedCommands() []op.Command {
	return []op.Command{
		{Method: invoke.CounterAdd, Request: []byte("a"), Shard: 1, Hash: 17, Session: &op.Session{ID: "one"}, Number: 9, Settled: 7, SettledOther: 3},
		{Method: invoke.CounterAdd, Request: []byte("b"), Shard: 2, Hash: 2, Session: &op.Session{ID: "two"}, Number: 1},
		{Method: invoke.CounterGet, Request: []byte("c"), Shard: 2, Hash: 2},
		{Method: invoke.CounterAdd, Request: []byte("d"), Shard: 1, Hash: 1},
	}
}

func failedAt(index uint32, reason failure.Reason) *quernv1.StreamPartError {
	return &quernv1.StreamPartError{Part: index, Error: &quernv1.StreamError{Reason: reason.String()}}
}

// TestForwardedCommandsFinishInParts checks that commands keep their sessions and numbers, that each
// partial reply is delivered without waiting for the others, and that replies free the window.
func TestForwardedCommandsFinishInParts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, s := linked(t, 5)
		f := forward(n, mixedCommands()...)
		b, sessions := s.received()
		if c := b.Commands[3]; c.Hash != 17 || c.Number != 9 || c.Settled != 7 || c.SettledOther != 3 || string(b.Requests[3]) != "a" || b.Hops != 1 ||
			!slices.Equal(sessions, []string{"", "", "two", "one"}) || b.Commands[1].Method == c.Method {
			t.Errorf("the owner received %+v in the sessions %q", b, sessions)
		}
		if info, err := callinfo.Decode(b.Info); err != nil || info.UserName() != "ann" {
			t.Errorf("the owner received the caller %+v, error %v", info, err)
		}
		forward(n, mixedCommands()[0]).has(t, "left") // the window is full
		s.answer(&quernv1.StreamBatchReply{Id: b.ID, Places: []uint32{2}, Replies: [][]byte{[]byte("x")}})
		f.has(t, "", "x from b in 12", "", "")
		s.answer(&quernv1.StreamBatchReply{
			Id: b.ID, Places: []uint32{3, 0, 1}, Replies: make([][]byte, 3),
			Errors: []*quernv1.StreamPartError{failedAt(0, failure.Overflow), failedAt(3, failure.Moving)}, Later: []uint32{1},
		})
		f.has(t, "left", "x from b in 12", "left", "OVERFLOW")
		f = forward(n, mixedCommands()...)
		b, _ = s.received()
		s.answer(&quernv1.StreamBatchReply{Id: b.ID, Replies: [][]byte{[]byte("4"), []byte("3"), []byte("2"), []byte("1")}})
		f.has(t, "1 from b in 11", "2 from b in 12", "3 from b in 12", "4 from b in 11")
	})
}

// TestForwardedCommandsOnABrokenLink checks that the unanswered commands go back to the caller as
// maybe applied, except for writes without numbers, which must not be repeated. The link breaks
// either by itself or because the owner answers a command twice.
func TestForwardedCommandsOnABrokenLink(t *testing.T) {
	t.Parallel()
	for _, twice := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n, s := linked(t, 10)
			f := forward(n, mixedCommands()...)
			b, _ := s.received()
			reply := &quernv1.StreamBatchReply{Id: b.ID, Places: []uint32{2}, Replies: [][]byte{[]byte("x")}}
			s.answer(reply)
			if twice {
				s.answer(reply)
			} else {
				s.Close()
			}
			f.has(t, "left, maybe applied", "x from b in 12", "left, maybe applied", "OUTCOME_UNKNOWN")
		})
	}
}

// TestCommandsThatCannotBeForwardedTogether checks that commands go back to the caller if a batch
// cannot carry them.
func TestCommandsThatCannotBeForwardedTogether(t *testing.T) {
	t.Parallel()
	large, ahead := mixedCommands()[0], mixedCommands()[0]
	large.Request, ahead.Number = make([]byte, 1<<20), 1<<20
	for _, command := range []op.Command{large, ahead} {
		synctest.Test(t, func(t *testing.T) {
			n, _ := linked(t, 10)
			forward(n, command).has(t, "left")
		})
	}
}

// TestSessionNumbersRunOutInAnEmptyFrame checks that a command with a known session gets a new
// reference number if the next command of its batch makes the link reuse its numbers.
func TestSessionNumbersRunOutInAnEmptyFrame(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, s := linked(t, 2*routing.LinkRefs)
		add := func(session int) op.Command {
			return op.Command{Method: invoke.CounterAdd, Shard: 1, Hash: 1, Session: &op.Session{ID: strconv.Itoa(session)}, Number: 1}
		}
		for first := 0; first < routing.LinkRefs; first += 512 {
			list := make([]op.Command, 512)
			for i := range list {
				list[i] = add(first + i)
			}
			forward(n, list...)
			s.received()
		}
		forward(n, add(-1), add(511)) // forward reverses the order, so session 511 has the first number
		if _, got := s.received(); !slices.Equal(got, []string{"511", "-1"}) {
			t.Errorf("the commands name the sessions %q, want 511 and -1", got)
		}
	})
}

// TestSessionNumbersRunOutWithinABatch checks that each command still names its own session if the
// link starts to reuse its reference numbers in the middle of a batch.
func TestSessionNumbersRunOutWithinABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, s := linked(t, 2*routing.LinkRefs)
		for next := 0; next <= routing.LinkRefs; {
			list, want := make([]op.Command, 1000), make([]string, 1000)
			for i := range list {
				id := strconv.Itoa(next)
				next++
				if i%100 == 0 {
					id = "0" // a session that was announced long ago
				}
				list[i], want[len(list)-1-i] = op.Command{Method: invoke.CounterAdd, Shard: 1, Hash: 1, Session: &op.Session{ID: id}, Number: 1}, id
			}
			forward(n, list...)
			if _, got := s.received(); !slices.Equal(got, want) {
				t.Fatalf("after %d sessions, the commands of a batch name the wrong sessions", next)
			}
		}
	})
}

// TestForwardedCommandsKeepTheirCallers checks that the commands of several users share a batch.
func TestForwardedCommandsKeepTheirCallers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		list := mixedCommands()
		list[1].Info = &callinfo.Info{User: "bob"}
		n, s := linked(t, 10)
		forward(n, list...)
		b, _ := s.received()
		var got []string
		for _, change := range append([]wire.BatchInfo{{Info: b.Info}}, b.Infos...) {
			info, _ := callinfo.Decode(change.Info)
			got = append(got, fmt.Sprint(change.Place, " ", info.UserName()))
		}
		if want := []string{"0 ann", "2 bob", "3 ann"}; !slices.Equal(got, want) {
			t.Errorf("the owner received the callers %q, want %q", got, want)
		}
	})
}

func TestNumbersSettledAheadAreForwarded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, s := linked(t, 5)
		want := &callinfo.SettledAhead{NonBlocking: callinfo.ListOf(2), Waits: callinfo.ListOf(3, 4)}
		o := addOf(keyOf(1, 0))
		o.Session = invoke.Session{ID: "one", Number: 5, SettledAhead: want}
		n.Submit(o, time.Time{}, nothing{})
		synctest.Wait()
		s.mu.Lock()
		defer s.mu.Unlock()
		got := s.singles[len(s.singles)-1]
		if !slices.Equal(got.GetSettledAhead(), want.NonBlocking) || !slices.Equal(got.GetWaitsSettledAhead(), want.Waits) {
			t.Errorf("the owner received %v, want the numbers %v", got, want)
		}
	})
}
