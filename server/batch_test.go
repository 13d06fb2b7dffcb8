package server_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// echoing returns a backend whose grains reply with their requests.
func echoing() *fake {
	return &fake{answer: func(_ context.Context, op *handles.Operation) error {
		op.Reply.(*quernv1.GrainReply).Reply = op.Request.(*quernv1.GrainCommand).GetRequest()
		return nil
	}}
}

func TestEachCallOfABatchNeedsItsRight(t *testing.T) {
	t.Parallel()
	_, control := controlled(t, map[string][]string{"writer": {"write Room team-*"}})
	backend := echoing()
	s := start(t, backend, control)
	const calls = `[{"key":"team-a","request":18446744073709551615},{"key":"lobby","request":2}]`
	for user, want := range map[string][2]string{
		"writer": {`{"call":0,"status":200,"body":18446744073709551615}`, `{"call":1,"status":403,"body":{"reason":"DENIED"`},
		"wrong":  {`{"call":0,"status":401,`, `{"call":1,"status":401,`},
	} {
		got := do(t, s, http.MethodPost, "/Room/Put", strings.NewReader(calls), "Content-Type", wire.BatchType, "Authorization", "Bearer "+user)
		if !strings.Contains(got.body, want[0]) || !strings.Contains(got.body, want[1]) {
			t.Errorf("%s gets %s", user, got.body)
		}
	}
	if n := backend.calls.Load(); n != 1 {
		t.Errorf("%d calls have run", n)
	}
}

// postBatch sends a batch to a handler. A negative length is unknown.
func postBatch(t *testing.T, h http.Handler, body string, length int, headers int) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/Room/Put", strings.NewReader(body))
	r.ContentLength = int64(length)
	r.Header.Set("Content-Type", wire.BatchType)
	for range headers {
		r.Header.Add("Filler", "")
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func callsOf(n int, request string) string {
	one := `{"key":"k","request":` + request + `}`
	return "[" + strings.Repeat(one+",", n-1) + one + "]"
}

func TestBatchesAreLimited(t *testing.T) {
	t.Parallel()
	text := func(size int) string { return `"` + strings.Repeat("x", size) + `"` }
	for name, test := range map[string]struct {
		body    string
		headers int
		reason  string
	}{
		"small":        {body: callsOf(50, "1")},
		"large body":   {body: callsOf(1, text(600_000)), reason: "OVERLOADED"},
		"many calls":   {body: callsOf(200, "1"), reason: "OVERLOADED"},
		"many headers": {body: callsOf(50, "1"), headers: 1000, reason: "OVERLOADED"},
		"too large":    {body: callsOf(2, text(600_000)), reason: "LIMIT"},
	} {
		for _, length := range []int{len(test.body), -1} {
			memory := server.NewMemory(1 << 20)
			if test.reason == "LIMIT" {
				memory = server.NewMemory(1 << 30)
			}
			handler := server.Batches(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				if test.reason != "" {
					t.Errorf("%s: a call has run", name)
				}
			}), memory)
			got := postBatch(t, handler, test.body, length, test.headers).Header().Get("Quern-Reason")
			if got != test.reason || memory.Used() != 0 {
				t.Errorf("%s, length %d: got the reason %q, and %d bytes stay in use", name, length, got, memory.Used())
			}
		}
	}
}

// TestRepliesOfABatchTakeMemory checks that a small batch cannot fill the memory with large replies.
func TestRepliesOfABatchTakeMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // no result is written before all calls have finished
		memory := server.NewMemory(1 << 20)
		reply := strings.Repeat("1", 300_000)
		turn := make(chan struct{}, 1)
		handler := server.Batches(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			turn <- struct{}{}
			_, _ = io.WriteString(w, reply)
			<-turn
		}), memory)
		body := callsOf(3, "1")
		whole, dropped := 0, 0
		for text := range strings.Lines(postBatch(t, handler, body, len(body), 0).Body.String()) {
			var result struct{ Body json.RawMessage }
			if err := json.Unmarshal([]byte(text), &result); err != nil {
				t.Fatal(err)
			}
			if string(result.Body) == reply {
				whole++
			}
			if strings.Contains(text, `"outcome":"unknown","retry":true`) {
				dropped++
			}
		}
		if whole != 1 || dropped != 2 || memory.Used() != 0 {
			t.Errorf("%d replies are whole, %d are dropped, and %d bytes stay in use", whole, dropped, memory.Used())
		}
	})
}

func TestBatchesAtThePortTakeMemory(t *testing.T) {
	t.Parallel()
	s := start(t, echoing(), func(cfg *server.Config) { cfg.Memory = server.NewMemory(1 << 20) })
	got := do(t, s, http.MethodPost, "/Room/Put", strings.NewReader(callsOf(200, "1")), "Content-Type", wire.BatchType)
	if got.code != http.StatusTooManyRequests {
		t.Errorf("got status %d: %.200s", got.code, got.body)
	}
}

// grouping counts the batches that it gets, and leaves their commands to run alone.
type grouping struct {
	*fake

	serves            bool
	batches, commands atomic.Int32
}

func (b *grouping) Serving(uint32) bool { return b.serves }

func (b *grouping) SubmitCommands(c *op.Commands, places []uint32) {
	b.batches.Add(1)
	b.commands.Add(int32(len(places)))
	c.Leave(places)
}

func TestABatchReachesTheLocalShardsTogether(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // an idle processor may submit a part of the batch early
	const calls = 64
	body := callsOf(calls, "7")
	for name, send := range map[string]func(server.Backend) string{
		"port": func(b server.Backend) string {
			return do(t, start(t, b), http.MethodPost, "/Room/Put", strings.NewReader(body), "Content-Type", wire.BatchType).body
		},
		"handler": func(b server.Backend) string {
			site := server.Batches(server.NewHandler(server.Config{Backend: b, Kinds: []string{"Room"}}), nil)
			return postBatch(t, site, body, len(body), 0).Body.String()
		},
	} {
		for serves, want := range map[bool]int32{true: calls, false: 0} {
			b := &grouping{fake: echoing(), serves: serves}
			if got := send(b); strings.Count(got, `"status":200,"body":7}`) != calls {
				t.Errorf("%s: got %s", name, got)
			}
			if b.commands.Load() != want || b.batches.Load() > calls/2 {
				t.Errorf("%s: the shards got %d commands in %d batches, want %d", name, b.commands.Load(), b.batches.Load(), want)
			}
		}
	}
}
