package node_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
)

type ticketRequest struct{ Wait time.Duration }

var (
	printTicket = grains.Write[int, int]("Booth", "Print")
	takeTicket  = grains.Write[ticketRequest, int]("Booth", "Take").Waits()
)

func booths() *grains.Kind {
	return grains.New("Booth",
		grains.OnWrite(printTicket, func(tickets *[]int, _ *grains.Turn, n int) (int, error) {
			*tickets = append(*tickets, n)
			return len(*tickets), nil
		}),
		grains.OnWrite(takeTicket, func(tickets *[]int, t *grains.Turn, in ticketRequest) (int, error) {
			if len(*tickets) == 0 {
				return 0, t.Wait("", in.Wait)
			}
			first := (*tickets)[0]
			*tickets = (*tickets)[1:]
			return first, nil
		}))
}

// A ticketTaker waits for a ticket for up to a minute, and returns the outcome as text.
type ticketTaker func(ctx context.Context, key string) string

func takeInBatch(to handles.Invoker, m grains.WriteMethod[ticketRequest, int]) ticketTaker {
	return func(ctx context.Context, key string) string {
		b := handles.NewBatch(to)
		answer := m.Batch(b, key, ticketRequest{time.Minute})
		if err := b.Do(ctx); err != nil {
			return err.Error()
		}
		n, _ := answer.Value()
		return fmt.Sprint(n)
	}
}

func takeOverHTTP(h http.Handler) ticketTaker {
	return func(ctx context.Context, key string) string {
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/Booth/Take?key="+key, strings.NewReader(`{"Wait":"1m"}`))
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Idempotency-Key", fmt.Sprint(time.Now().UnixNano()))
		response := httptest.NewRecorder()
		h.ServeHTTP(response, r)
		return response.Body.String()
	}
}

// TestCallsWaitOnEveryPath lets three calls wait at each grain. The first leaves, the second gets a ticket, and the
// third runs out of patience. The keys are in shards of both nodes.
func TestCallsWaitOnEveryPath(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		w.kinds = []*grains.Kind{booths()}
		all := w.openAll("", "")
		c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial})
		if err != nil {
			w.Fatal(err)
		}
		defer c.Close()
		undeclared := grains.Write[ticketRequest, int]("Booth", "Take")
		paths := map[string]ticketTaker{
			"node":       takeInBatch(all[0], takeTicket),
			"client":     takeInBatch(c, takeTicket),
			"undeclared": takeInBatch(c, undeclared),
			"http":       takeOverHTTP(all[0].Handler(w.kinds)),
		}
		outcomes := make(map[string][]string)
		leaving, leave := context.WithCancel(w.Context())
		ended := make(chan [2]string, 100)
		for _, ctx := range []context.Context{leaving, w.Context(), w.Context()} {
			for name, take := range paths {
				for i := range 4 {
					key := fmt.Sprint(name, i)
					outcomes[key] = nil
					go func() {
						if got := take(ctx, key); ctx.Err() == nil {
							ended <- [2]string{key, got}
						}
					}()
				}
			}
			w.pass(time.Second)
		}
		leave()
		w.pass(time.Second)
		for key := range outcomes {
			if _, err := printTicket.Call(w.Context(), all[1], key, 7); err != nil {
				w.Fatal(err)
			}
		}
		w.pass(20 * time.Millisecond)
		if len(ended) != len(outcomes) {
			w.Errorf("%d calls have ended after %d tickets", len(ended), len(outcomes))
		}
		for range 2 * len(outcomes) {
			one := <-ended
			outcomes[one[0]] = append(outcomes[one[0]], one[1])
		}
		for key, got := range outcomes {
			if !slices.Equal(got, []string{"7", "0"}) {
				w.Errorf("%s: got %q", key, got)
			}
		}
		if m := methodsOf(w.T, all[0].Node)["Booth/Take call"]; m.GetFailed() != 0 || m.GetRuns() != uint64(2*len(outcomes)) {
			w.Errorf("waits count as runs or failures: %v", m)
		}
	})
}

func TestWaitingCallsFollowTheirShard(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		w.kinds = []*grains.Kind{booths()}
		all := w.openAll("", "")
		const keys = 8
		ended := make(chan string, keys)
		for i := range keys {
			go func() { ended <- takeInBatch(all[0], takeTicket)(w.Context(), fmt.Sprint(i)) }()
		}
		w.pass(time.Second)
		if err := all[1].Close(w.Context()); err != nil {
			w.Fatal(err)
		}
		w.pass(time.Second)
		for i := range keys {
			if _, err := printTicket.Call(w.Context(), all[0], fmt.Sprint(i), 7); err != nil {
				w.Fatal(err)
			}
			if got := <-ended; got != "7" {
				w.Errorf("got %s", got)
			}
		}
	})
}
