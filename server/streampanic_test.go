package server_test

import (
	"bytes"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// This backend panics or exits its goroutine on a certain key. It still completes the operations
// that it was given, as every backend must.
type fragile struct {
	*together

	grief func()
	at    string
	armed atomic.Bool // if set, the next call to Shards also panics or exits
}

func (b *fragile) Shards() uint32 {
	if b.armed.CompareAndSwap(true, false) {
		b.grief()
	}
	return b.together.Shards()
}

func (b *fragile) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	bad := op.Key == b.at
	b.together.Submit(op, deadline, done)
	if bad {
		b.grief()
	}
}

func (b *fragile) SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) func(bool) {
	b.Submit(op, deadline, done)
	return nil
}

// has reports whether a batch contains a command for the key.
func has(c *op.Commands, key string) bool {
	return slices.ContainsFunc(c.List, func(cmd op.Command) bool { return strings.HasSuffix(string(cmd.Request), key) })
}

func (b *fragile) SubmitCommands(c *op.Commands, places []uint32) {
	bad := has(c, b.at)
	b.armed.Store(has(c, "later"))
	b.together.SubmitCommands(c, places)
	if bad {
		b.grief()
	}
}

// TestPanicBeneathAStream checks that a panic in the backend ends the stream with a reason, and
// that the limiter no longer counts any of the stream's calls.
func TestPanicBeneathAStream(t *testing.T) { overBoth(t, panicBeneathAStream) }

func panicBeneathAStream(t *testing.T, openStream streamOpener) {
	t.Helper()
	bad, err := proto.Marshal(&quernv1.MapServiceGetRequest{Key: "bad"})
	if err != nil {
		t.Fatal(err)
	}
	reads := readsOf(t, 400) // the replies to these reads may exceed the stream's buffer limit
	reads.Operations[0].Request = bad
	for name, grief := range map[string]func(){
		"panic": func() {
			panic("boom")
		},
		"end of the goroutine": runtime.Goexit,
	} {
		for where, frame := range map[string]*quernv1.GrainServiceStreamRequest{
			"submitted":      operations(addOf(t, 1, "a"), addOf(t, 2, "bad"), addOf(t, 3, "bad"), addOf(t, 4, "c")),
			"to make room":   reads,
			"batch":          batches(batch(1, "{k}a", "{k}bad"), batch(2, "{k}c")),
			"what it leaves": batches(batch(1, "{k}a", "{k}later", "{k}later"), batch(2, "{k}c")),
		} {
			set := metrics.NewSet()
			b := &fragile{together: new(together), grief: grief, at: "bad"}
			k := openStream(t, start(t, b, func(c *server.Config) { c.Metrics = set }))
			k.send(frame)
			if got := k.reason(); got != failure.Internal {
				t.Errorf("%s, %s: the stream ended with %v", where, name, got)
			}
			if got := inFlight(t, set); got != "0" {
				t.Errorf("%s, %s: %s calls are counted after the stream's end", where, name, got)
			}
		}
	}
}

var gaugeInFlight = regexp.MustCompile(`(?m)^quern_server_calls_in_flight (.*)$`)

// inFlight returns the value of the gauge quern_server_calls_in_flight.
func inFlight(t *testing.T, set *metrics.Set) string {
	t.Helper()
	var b bytes.Buffer
	set.WritePrometheus(&b)
	m := gaugeInFlight.FindSubmatch(b.Bytes())
	if m == nil {
		t.Fatalf("no such gauge in %s", b.Bytes())
	}
	return string(m[1])
}
