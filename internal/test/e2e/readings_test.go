//go:build system

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// TestRepeatableCallsOnEachPath uses a handler that counts its runs, on the owner and through another node.
func TestRepeatableCallsOnEachPath(t *testing.T) {
	t.Parallel()
	type runs struct {
		N  int
		ID string
	}
	run := grains.Write[int, int]("Probe", "Run").Repeatable()
	relay := grains.Write[string, int]("Probe", "Relay")
	probes := grains.New("Probe",
		grains.OnWrite(run, func(s *runs, turn *grains.Turn, _ int) (int, error) {
			if s.ID != "" && s.ID != turn.ID() {
				t.Errorf("run %d has another ID", s.N+1)
			}
			*s = runs{N: s.N + 1, ID: turn.ID()}
			return s.N, nil
		}),
		grains.OnWrite(relay, func(_ *runs, t *grains.SlowTurn, to string) (int, error) {
			return run.IdempotencyKey("x").Call(t, t, to, 0)
		}))
	nodes := openStore(t, 2, quern.Config{Store: quern.StoreMemory, Shards: 16, Kinds: []*grains.Kind{probes}})
	want := 0
	for _, n := range nodes {
		stream := dialNode(t, n, client.Options{})
		for _, way := range []handles.Invoker{n, stream, stream, dialNode(t, n, client.Options{Unary: true})} {
			want++
			if got, err := run.IdempotencyKey("x").Call(t.Context(), way, "a", 0); got != want || err != nil {
				t.Fatalf("got %d, %v; want %d", got, err, want)
			}
		}
		want++
		request := httptest.NewRequest(http.MethodPost, "http://localhost/Probe/Run?key=a", strings.NewReader("0"))
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Idempotency-Key", "x")
		response := httptest.NewRecorder()
		n.Handler(probes).ServeHTTP(response, request)
		if got := strings.TrimSpace(response.Body.String()); got != fmt.Sprint(want) {
			t.Fatalf("HTTP got %s, want %d", got, want)
		}
	}
	if got, err := handles.Outcome(t.Context(), nodes[0], "Probe", "a", "x"); got.Status != handles.CallNone || err != nil {
		t.Errorf("a result is stored: %v, %v", got, err)
	}
	for i := range 16 {
		if got, err := relay.Call(t.Context(), nodes[0], fmt.Sprint(i), "b"); got != 1 || err != nil {
			t.Fatalf("a grain got %d, %v; want the first result", got, err)
		}
	}
}
