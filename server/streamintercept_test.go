package server_test

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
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
		frame := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: handles.CounterAdd.Procedure}}}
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
