package faultstream

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// echo is a server that replies to every operation and records the operation's ID.
type echo struct {
	mu   sync.Mutex
	seen [][]uint64 // guarded by mu; the operations' IDs, by stream
}

func (e *echo) serve(f wire.Stream) error {
	e.mu.Lock()
	me := len(e.seen)
	e.seen = append(e.seen, nil)
	e.mu.Unlock()
	for {
		b, err := f.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var m quernv1.GrainServiceStreamRequest
		if err := proto.Unmarshal(b, &m); err != nil {
			return err
		}
		for _, o := range m.GetOperations() {
			e.mu.Lock()
			e.seen[me] = append(e.seen[me], o.GetId())
			e.mu.Unlock()
			if err := f.Send(answer(o.GetId())); err != nil {
				return err
			}
		}
	}
}

func (e *echo) String() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return fmt.Sprint(e.seen)
}

func answer(id uint64) []byte {
	b, _ := proto.Marshal(&quernv1.GrainServiceStreamResponse{Replies: []*quernv1.StreamReply{{Id: id}}})
	return b
}

func request(id uint64) []byte {
	b, _ := proto.Marshal(&quernv1.GrainServiceStreamRequest{Operations: []*quernv1.StreamOperation{{Id: id}}})
	return b
}

// TestFaults injects each fault into a stream that sends five operations.
func TestFaults(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		faults []fault
		tail   time.Duration
		// The first field holds the replies that the client receives, and the second describes how
		// the stream ends. The third holds the operations that the server eventually receives.
		got, end, seen string
	}{
		"nothing":               {got: "1 2 3 4 5", end: "silence", seen: "[[1 2 3 4 5]]"},
		"cut up":                {[]fault{{actCut, true, 3, 0}}, 0, "1 2", "cut", "[[1 2]]"},
		"cut down":              {[]fault{{actCut, false, 3, 0}}, 0, "1 2", "cut", "[[1 2 3]]"},
		"late cut":              {[]fault{{actLate, true, 3, time.Minute}}, 0, "1 2", "cut", "[[1 2]]"},
		"late cut, and a stall": {[]fault{{actStall, true, 2, time.Hour}, {actLate, true, 3, time.Minute}}, 0, "1", "cut", "[[1 2]]"},
		"mute up":               {[]fault{{actMute, true, 3, 0}}, 0, "1 2", "silence", "[[1 2]]"},
		"mute down":             {[]fault{{actMute, false, 3, 0}}, 0, "1 2", "silence", "[[1 2 3 4 5]]"},
		"mute, late cut":        {[]fault{{actMute, true, 3, 0}}, time.Minute, "1 2", "silence", "[[1 2 3 4 5]]"},
		"half-close":            {[]fault{{actHalfClose, true, 4, 0}}, 0, "1 2 3", "EOF", "[[1 2 3]]"},
		"stall":                 {[]fault{{actStall, true, 2, time.Minute}}, 0, "1 2 3 4 5", "silence", "[[1 2 3 4 5]]"},
		"replay":                {[]fault{{actReplay, false, 5, time.Hour}}, 0, "1 2 3 4 5", "silence", "[[1 2 3 4 5] again]"},
		"replay of what is cut": {[]fault{{actReplay, false, 1, time.Hour}, {actCut, false, 3, 0}}, 0, "1 2", "cut", "[[1 2 3] again]"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				n, e := New(1, Faults{Within: 1}), new(echo)
				n.Serve(e.serve)
				got, end := drive(t, n, &plan{faults: test.faults, room: 16, tail: test.tail})
				if got != test.got || end != test.end {
					t.Errorf("the client got %q, then %s; want %q, then %s\n%s", got, end, test.got, test.end, n.Schedule())
				}
				time.Sleep(3 * time.Hour)
				if seen := e.String(); !matches(seen, test.seen) {
					t.Errorf("the server saw %s, want %s\n%s", seen, test.seen, n.Schedule())
				}
				n.Close()
			})
		})
	}
}

// matches reports whether the operations that the server has seen are the expected ones. In
// the expected string, the word "again" matches any second stream that repeats part of the first
// stream.
func matches(seen, want string) bool {
	first, again := strings.CutSuffix(want, " again]")
	if !again {
		return seen == want
	}
	rest, ok := strings.CutPrefix(seen, first+" [")
	return ok && rest != "]]" && strings.Contains(first, strings.TrimSuffix(rest, "]]"))
}

// drive sends five operations in sequence and closes the stream. The results are the IDs of the
// replies, and how the stream ended.
func drive(t *testing.T, n *Network, p *plan) (got, end string) {
	t.Helper()
	c, err := n.newStream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c.plan = p
	c.up = newPipe(p.room)
	c.down = newPipe(p.room)
	if !n.begin(c) {
		t.Fatal("refused")
	}
	f := clientEnd{c}
	answers := make(chan string)
	go func() {
		defer close(answers)
		for {
			b, err := f.Recv()
			if err != nil {
				end = strings.TrimPrefix(err.Error(), "faultstream: the stream was ")
				return
			}
			var m quernv1.GrainServiceStreamResponse
			if err := proto.Unmarshal(b, &m); err != nil {
				t.Error(err)
			}
			answers <- fmt.Sprint(m.GetReplies()[0].GetId())
		}
	}()
	var all []string
	for id := range uint64(5) {
		_ = f.Send(request(id + 1))
		select {
		case a, ok := <-answers:
			if !ok {
				return strings.Join(all, " "), end
			}
			all = append(all, a)
		case <-time.After(2 * time.Minute):
		}
	}
	f.Close()
	for range answers {
	}
	return strings.Join(all, " "), "silence"
}

// TestSilence checks that a silenced server keeps receiving operations, but that the server's
// replies reach neither existing nor new streams until Serve is called again.
func TestSilence(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, e := New(1, Faults{Within: 1}), new(echo)
		n.Serve(e.serve)
		var heard atomic.Int64
		open := func() wire.Stream {
			f, err := n.Open(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				for {
					if _, err := f.Recv(); err != nil {
						return
					}
					heard.Add(1)
				}
			}()
			return f
		}
		ask := func(want int64, seen string, streams ...wire.Stream) {
			t.Helper()
			for _, f := range streams {
				if err := f.Send(request(1)); err != nil {
					t.Error(err)
				}
			}
			time.Sleep(time.Minute)
			if heard.Load() != want || e.String() != seen {
				t.Errorf("%d answers were heard, the server saw %s; want %d and %s", heard.Load(), e, want, seen)
			}
		}
		old := open()
		ask(1, "[[1]]", old)
		n.Silence()
		ask(1, "[[1 1] [1]]", old, open())
		n.Serve(nil)
		n.Serve(e.serve)
		ask(2, "[[1 1] [1] [1]]", open())
		n.Close()
	})
}

// TestFlowControl checks that a sender blocks if its frames are not delivered.
func TestFlowControl(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPipe(3)
		p.silence()
		sent := 0
		go func() {
			for p.send(nil, 0) == nil {
				sent++
			}
		}()
		synctest.Wait()
		if sent != 3 {
			t.Errorf("%d frames were taken, want 3", sent)
		}
		p.cut()
	})
}

// TestSenderLosesItsBuffer checks that a buffer is overwritten when it is sent.
func TestSenderLosesItsBuffer(t *testing.T) {
	t.Parallel()
	b := request(1)
	mine := seize(b)
	if string(mine) != string(request(1)) || string(b) == string(mine) {
		t.Errorf("kept %x, left %x", mine, b)
	}
}

// TestPlansComeFromTheSeed checks that a seed determines the plan of faults, and that the plans
// include every kind of fault.
func TestPlansComeFromTheSeed(t *testing.T) {
	t.Parallel()
	var all strings.Builder
	for seed := range uint64(200) {
		var two [2]string
		for i := range two {
			n := New(seed, Rough())
			n.Serve(func(wire.Stream) error { return nil })
			c, err := n.newStream(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			two[i] = c.plan.String()
			n.Close()
		}
		if two[0] != two[1] {
			t.Errorf("seed %d: %s and %s", seed, two[0], two[1])
		}
		all.WriteString(two[0])
	}
	for _, kind := range []action{actCut, actLate, actMute, actHalfClose, actStall, actReplay, "refused", "ungreeted"} {
		if !strings.Contains(all.String(), string(kind)) {
			t.Errorf("no plan has %s", kind)
		}
	}
}
