package server_test

import (
	"context"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// TestInterceptedCallsRunAsCommands checks that allowed calls reach the backend as commands with the
// callers that their interceptors have set, and that an interceptor delays or fails only its own call.
func TestInterceptedCallsRunAsCommands(t *testing.T) {
	t.Parallel()
	calls := []struct {
		key    string
		reason string
		took   time.Duration
	}{
		{"before", "", time.Second},
		{"after", "", time.Second},
		{"timeout", "DEADLINE_EXCEEDED", time.Minute},
		{"a", "", 0},
		{"denied", "DENIED", 0},
		{"exit", "INTERNAL", 0},
		{"busy", "OVERLOADED", 0}, // the backend refuses this key only in a batch
		{"later", "", 0},
		{"elsewhere", "", 0},
	}
	intercept := func(ctx context.Context, to server.Target, next func(context.Context) error) error {
		ctx = callinfo.With(ctx, &callinfo.Info{User: to.Key})
		switch to.Key {
		case "before":
			time.Sleep(time.Second)
		case "after":
			defer time.Sleep(time.Second)
		case "timeout":
			<-ctx.Done()
			return ctx.Err()
		case "denied":
			return failure.New(failure.Denied, "no")
		case "exit":
			runtime.Goexit()
		case "elsewhere":
			result := make(chan error)
			go func() { result <- next(ctx) }()
			return <-result
		}
		return next(ctx)
	}
	synctest.Test(t, func(t *testing.T) {
		b := &together{held: make(chan heldBatch)}
		defer close(b.held)
		go func() {
			for c := range b.held {
				for _, cmd := range c.List {
					if key := string(cmd.Request[2:]); cmd.Info.UserName() != key {
						t.Errorf("the command on %s has the user %q", key, cmd.Info.UserName())
					}
				}
				b.answer(c)
			}
		}()
		s := server.New(server.Config{Backend: b, Intercept: intercept})
		f := &frames{up: make(chan []byte), down: make(chan []byte)}
		f.ctx, f.end = context.WithCancel(t.Context())
		over := make(chan error)
		go func() { over <- s.ServeStream(f) }()
		k := &testStream{t: t, link: f}
		k.receive() // the hello
		frame := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: invoke.CounterAdd.Procedure}}}
		for i, call := range calls {
			frame.Operations = append(frame.Operations, addOf(t, uint64(i+1), call.key))
		}
		frame.Operations[2].TimeoutMs = 60_000
		for range 2 { // the second frame reuses the goroutines
			began := time.Now()
			k.send(frame)
			for answered := 0; answered < len(calls); {
				for _, reply := range k.receive().GetReplies() {
					answered++
					want := calls[reply.GetId()-1]
					if reply.GetError().GetReason() != want.reason || time.Since(began) != want.took {
						t.Errorf("got %v after %v, want %+v", reply, time.Since(began), want)
					}
				}
			}
		}
		close(f.up)
		<-over
		if err := s.Stop(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// interceptedGets opens a stream to a server whose interceptor sleeps for the durations that a key names, before
// and after its call. The call has a timeout of one minute. The function get reads entries, whose replies may be large.
func interceptedGets(t *testing.T, b server.Backend) (k *testStream, get func(keys ...string)) {
	t.Helper()
	sleep := func(text string) {
		// The race detector can crash if goroutines of one bubble receive from expired timers at the same time.
		if d, _ := time.ParseDuration(text); d > 0 {
			<-time.After(d)
		}
	}
	s := server.New(server.Config{Backend: b, Intercept: func(ctx context.Context, to server.Target, next func(context.Context) error) error {
		before, after, _ := strings.Cut(to.Key, " ")
		defer sleep(after)
		sleep(before)
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return next(ctx)
	}})
	f := &frames{up: make(chan []byte), down: make(chan []byte)}
	f.ctx, f.end = context.WithCancel(context.WithoutCancel(t.Context()))
	over := make(chan error)
	go func() { over <- s.ServeStream(f) }()
	t.Cleanup(func() {
		close(f.up)
		<-over
		if err := s.Stop(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	k = &testStream{t: t, link: f}
	k.receive() // the hello
	k.send(batchMethods)
	id := uint64(0)
	return k, func(keys ...string) {
		frame := operations()
		for _, key := range keys {
			id++
			request, _ := proto.Marshal(&quernv1.MapServiceGetRequest{Key: key})
			frame.Operations = append(frame.Operations, &quernv1.StreamOperation{Id: id, Method: refMapGet, Request: request})
		}
		k.send(frame)
	}
}

// awaitReplies receives n replies, which must be errors with the given reason, or successes if that is empty.
func awaitReplies(t *testing.T, k *testStream, n int, reason string) {
	t.Helper()
	for n > 0 {
		for _, reply := range k.receive().GetReplies() {
			n--
			if reply.GetError().GetReason() != reason {
				t.Fatalf("got the error %v, want the reason %q", reply.GetError(), reason)
			}
		}
	}
}

// TestBlockedInterceptorsLeaveRoom blocks more calls than a stream has room for large replies.
func TestBlockedInterceptorsLeaveRoom(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"1s 0s", "0s 1s"} {
		synctest.Test(t, func(t *testing.T) {
			const blocked = 1000
			k, get := interceptedGets(t, new(together))
			began := time.Now()
			get(slices.Repeat([]string{key}, blocked)...)
			synctest.Wait()
			get("0s 0s")
			awaitReplies(t, k, 1, "")
			if time.Since(began) != 0 {
				t.Errorf("%q: another call has waited for %v", key, time.Since(began))
			}
			awaitReplies(t, k, blocked, "")
			if time.Since(began) != time.Second {
				t.Errorf("%q: the blocked calls have taken %v", key, time.Since(began))
			}
		})
	}
}

// heldSingles is a backend without batches. It sends a function that answers each operation to a channel.
type heldSingles struct {
	fake

	held chan<- func()
}

func (b *heldSingles) Submit(o *handles.Operation, deadline time.Time, done op.Completer) {
	b.held <- func() { b.fake.Submit(o, deadline, done) }
}

// heldBatches is like heldSingles, but takes batches.
type heldBatches struct {
	together

	answers chan<- func()
}

func (b *heldBatches) SubmitCommands(c *op.Commands, places []uint32) {
	b.answers <- func() { b.answer(heldBatch{c, places}) }
}

// TestAllowedCallsWaitForRoom allows calls one by one, while the backend answers none of them. The calls
// that find no room must run once there is room, or fail without running if they time out before that.
func TestAllowedCallsWaitForRoom(t *testing.T) {
	t.Parallel()
	const calls, room = 1000, 256
	for _, c := range []struct {
		batches  bool
		wait     time.Duration
		timedOut int
	}{
		{true, 2 * time.Second, 0},
		{true, 62 * time.Second, calls - room},
		{false, 2 * time.Second, 0},
		{false, 62 * time.Second, calls - room},
	} {
		synctest.Test(t, func(t *testing.T) {
			held := make(chan func(), calls)
			defer close(held)
			var b server.Backend = &heldSingles{held: held}
			if c.batches {
				b = &heldBatches{answers: held}
			}
			k, get := interceptedGets(t, b)
			var keys []string
			for i := range calls {
				keys = append(keys, strconv.Itoa(1+i)+"ms 0s")
			}
			get(keys...)
			<-time.After(c.wait)
			if n := len(held); n != room {
				t.Errorf("%+v: %d calls are running, want %d", c, n, room)
			}
			awaitReplies(t, k, c.timedOut, "DEADLINE_EXCEEDED")
			go func() {
				for answer := range held {
					answer()
				}
			}()
			awaitReplies(t, k, calls-c.timedOut, "")
		})
	}
}
