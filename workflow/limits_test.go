package workflow_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/workflow"
)

var pad = workflow.NewStep[int, string]("Pad")

func padding() workflow.Part {
	return workflow.OnStep(pad, func(_ *workflow.Attempt, n int) (string, error) {
		if n < 0 {
			return "\xff", nil
		}
		return strings.Repeat("x", n), nil
	})
}

func TestLargeValues(t *testing.T) {
	t.Parallel()
	const limit = 256<<10 - len(`""`)
	tooLarge := strings.Repeat("x", limit+1)
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		w.Undo("note", adding("undone", 1))
		_, request := refund.Do(w, tooLarge)
		_, result := pad.Do(w.Scope("large"), 2<<20)
		_, invalid := pad.Do(w.Scope("invalid"), -1)
		w.Report(fmt.Sprint(errors.Is(request, failure.Limit), errors.Is(result, failure.Limit), errors.Is(invalid, failure.HandlerFailed)))
		for i := range 5 {
			if out, err := pad.Do(w.Scope(i), limit); len(out) != limit {
				return "", err
			}
		}
		_, _ = note.Wait(w, workflow.Forever)
		return tooLarge, nil
	}, padding())
	if got := len(history(t, w, order, "o")); got != 9 {
		t.Errorf("the history has %d records, want 9", got)
	}
	wantRefusal(t, w, note.WriteMethod, "o", tooLarge, workflow.TooLarge)
	wantRefusal(t, w, ship.Start, "s", tooLarge, workflow.TooLarge)
	do(t, w, note.WriteMethod, "o", "")
	wantRun(t, w, workflow.Failed, "LIMIT: the value that the function has returned is too large")
	if s := status(t, w, order, "o"); string(s.Progress) != `"true true true"` || cents(t, w, "undone") != 1 {
		t.Errorf("the progress is %s, and the balance %d", s.Progress, cents(t, w, "undone"))
	}
}

// TestHistoryOfLargeTransactions uses a character that package json would replace with six.
func TestHistoryOfLargeTransactions(t *testing.T) {
	t.Parallel()
	const transactions, calls = 5, 3
	markup := strings.Repeat("<", 60<<10)
	render := grains.Write[none, string]("Page", "Render")
	w := grainstest.New(t,
		grains.New("Page", grains.OnWrite(render, func(*int, *grains.Turn, none) (string, error) { return markup, nil })),
		newBank().orders(func(w *workflow.Run, _ int) (_ string, err error) {
			for i := range transactions {
				err = errors.Join(err, workflow.Transact(w.Scope(i), "render", "p", func(txn *handles.Txn) {
					for range calls {
						render.In(txn, "p", none{})
					}
				}))
			}
			return "", err
		}))
	do(t, w, order.Start, "o", 0)
	wantRun(t, w, workflow.Succeeded, "")
	shown := 0
	for _, r := range history(t, w, order, "o") {
		shown += strings.Count(string(r.Result), markup)
	}
	if shown != transactions*calls {
		t.Errorf("the history has %d replies, want %d", shown, transactions*calls)
	}
}

func TestUnreadSignalsAreLimited(t *testing.T) {
	t.Parallel()
	w := begun(t, lines(sleeping(time.Hour)))
	for range 10 {
		txn := handles.NewTxn(w, "o")
		for range 100 {
			note.In(txn, "o", "")
		}
		if err := txn.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	wantRefusal(t, w, note.WriteMethod, "o", "", workflow.Full)
}

func TestStepsWaitForRoom(t *testing.T) {
	t.Parallel()
	hang := workflow.NewStep[string, none]("Hang")
	for name, c := range map[string]struct{ steps, bytes, running int }{
		"many":  {300, 1, 256},
		"large": {12, 200 << 10, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
				var begun atomic.Int32
				release := make(chan none)
				n.Deploy(order.Kind(func(w *workflow.Run, _ int) (string, error) {
					var all []workflow.Future[none]
					for i := range c.steps {
						all = append(all, hang.Go(w.Scope(i), strings.Repeat("x", c.bytes)))
					}
					_, err := workflow.All(w, all...)
					return "", err
				}, workflow.OnStep(hang, func(*workflow.Attempt, string) (none, error) {
					begun.Add(1)
					return <-release, nil
				})))
				do(t, n, order.Start, "o", 0)
				for ended := range 3 { // each step that ends makes room, although most others hang
					n.Settle()
					if got := int(begun.Load()); got != c.running+ended {
						t.Errorf("%d steps have begun after %d have ended", got, ended)
					}
					release <- none{}
				}
				n.Settle()
				do(t, n, order.Cancel, "o", "")
				close(release)
				wantRun(t, n, workflow.Stopped, "")
				if got := int(begun.Load()); got != c.running+3 {
					t.Errorf("%d steps have begun in all, want %d", got, c.running+3)
				}
			})
		})
	}
}

// TestDecisionsSpanTurns starts and cancels more than one turn may write and send.
func TestDecisionsSpanTurns(t *testing.T) {
	t.Parallel()
	count := tier.Size(4000, 9900)
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(newBank().orders(func(w *workflow.Run, _ int) (string, error) {
			for i := range count {
				w.Scope(i).Timer(strings.Repeat("x", 890), time.Hour)
			}
			return "", w.Sleep("wait", time.Minute)
		}))
		do(t, n, order.Start, "o", 0)
		n.Advance(time.Minute)
		wantRun(t, n, workflow.Succeeded, "")
		canceled := 0
		for _, r := range history(t, n, order, "o") {
			if !r.Due.IsZero() && errors.Is(r.Fault.Err(), workflow.Canceled) {
				canceled++
			}
		}
		if canceled != count {
			t.Errorf("%d timers were set and canceled, want %d", canceled, count)
		}
	})
}

type (
	anyJob  = workflow.Job[json.RawMessage]
	anyDone = workflow.Done[json.RawMessage]
)

func beginOf(kind grains.Name) grains.WriteMethod[anyJob, none] {
	return grains.Write[anyJob, none](kind, "workflow_begin")
}

func doneOf(kind grains.Name) grains.WriteMethod[anyDone, none] {
	return grains.Write[anyDone, none](kind, "workflow_done")
}

// clogged plays a queue whose handlers fail until it is repaired.
type clogged struct {
	repaired atomic.Bool
}

var (
	peer     = workflow.New[string, int]("Peer")
	peerSend = grains.Write[int, none]("Peer", "Send")
	peerSeen = grains.Read[none, int]("Peer", "Seen")
)

func (c *clogged) kind() *grains.Kind {
	receive := func(seen *int) (none, error) {
		if !c.repaired.Load() {
			return none{}, errors.New("broken")
		}
		*seen++
		return none{}, nil
	}
	return grains.New("Peer",
		grains.OnWrite(beginOf("Peer"), func(seen *int, t *grains.Turn, j anyJob) (none, error) {
			doneOf("Order").Send(t, t.Caller().Key, anyDone{ID: j.ID, Tag: j.Tag})
			return receive(seen)
		}),
		grains.OnWrite(grains.Write[string, none]("Peer", "workflow_withdraw"), func(*int, *grains.Turn, string) (none, error) { return none{}, nil }),
		grains.OnWrite(grains.Write[json.RawMessage, none]("Peer", "workflow_inquire"), func(*int, *grains.Turn, json.RawMessage) (none, error) { return none{}, nil }),
		grains.OnWrite(doneOf("Peer"), func(seen *int, _ *grains.Turn, _ anyDone) (none, error) { return receive(seen) }),
		grains.OnWrite(peerSend, func(_ *int, t *grains.Turn, i int) (none, error) {
			beginOf("Order").Send(t, fmt.Sprint(i), anyJob{ID: fmt.Sprint(i), Request: json.RawMessage("0")})
			return none{}, nil
		}),
		grains.OnRead(peerSeen, func(seen *int, _ *grains.View, _ none) (int, error) { return *seen, nil })).
		Drops("workflow_begin.request.Strict", "workflow_done.request.Ran") // the public types lack these members
}

// repair lets the peer work, and returns the number of messages that it has then received.
func (c *clogged) repair(t *testing.T, w *grainstest.World) int {
	t.Helper()
	c.repaired.Store(true)
	w.Advance(time.Minute)
	return insist(t, func() (int, error) { return peerSeen.Call(t.Context(), w, "p", none{}) })
}

func TestJobsWaitForAFailingPeer(t *testing.T) {
	t.Parallel()
	queue := new(clogged)
	w := grainstest.New(t, queue.kind(), order.Kind(func(w *workflow.Run, _ int) (string, error) {
		all := []workflow.Future[int]{peer.Go(w, "p", "")}
		_ = w.Sleep("until the peer has failed", time.Second)
		for i := range 7 {
			all = append(all, peer.Go(w.Scope(i), "p", strings.Repeat("x", 250<<10)))
		}
		_, err := workflow.All(w, all...)
		return "", err
	}))
	do(t, w, order.Start, "o", 0)
	w.Advance(2 * time.Second)
	if got := queue.repair(t, w); got != 8 {
		t.Errorf("the peer has got %d jobs, want 8", got)
	}
	wantRun(t, w, workflow.Succeeded, "")
}

func TestResultsWaitForAFailingParent(t *testing.T) {
	t.Parallel()
	parent := new(clogged)
	w := grainstest.New(t, parent.kind(), order.Kind(func(w *workflow.Run, _ int) (string, error) {
		if w.Key() == "0" {
			return "", nil
		}
		return strings.Repeat("x", 250<<10), w.Sleep("until the peer has failed", time.Second)
	}, workflow.Keep(time.Second)))
	for i := range 8 {
		do(t, w, peerSend, "p", i)
	}
	w.Advance(4 * time.Second)
	if got := parent.repair(t, w); got != 8 {
		t.Errorf("the peer has got %d results, want 8", got)
	}
}

func TestInternalMethodsTrustNobody(t *testing.T) {
	t.Parallel()
	var id atomic.Value
	spy := workflow.NewStep[int, int]("Spy")
	kind := newBank().orders(func(w *workflow.Run, secret int) (string, error) {
		_, err := spy.Do(w, secret)
		return "", err
	}, workflow.OnStep(spy, func(a *workflow.Attempt, _ int) (int, error) {
		id.Store(a.ID())
		return 0, errors.New("not yet")
	}))
	w := grainstest.New(t, kind, ships(), workflow.New[none, string]("Parent").Kind(func(w *workflow.Run, _ none) (string, error) {
		return ship.Do(w, "s", "box")
	}))
	parent := workflow.New[none, string]("Parent")
	do(t, w, order.Start, "o", 424242)
	do(t, w, parent.Start, "p", none{})
	w.Settle()
	forged := anyDone{ID: id.Load().(string), Tag: "Spy", Reply: json.RawMessage("1")}
	forgedJSON, _ := json.Marshal(forged)

	for method, body := range map[string]string{
		"workflow_done": string(forgedJSON), "workflow_begin": "{}", "workflow_withdraw": `""`, "workflow_wake": "{}",
		"workflow_records": fmt.Sprintf(`{"Run":%q}`, forged.ID), "workflow_request": fmt.Sprintf("%q", forged.ID),
	} {
		request := httptest.NewRequest(http.MethodPost, "/Order/"+method+"?key=o", strings.NewReader(body))
		request.Header.Set("Content-Type", "application/json")
		response := httptest.NewRecorder()
		w.Handler(kind).ServeHTTP(response, request)
		text, _ := io.ReadAll(response.Body)
		if !strings.Contains(string(text), map[bool]string{true: "NOT_FOUND", false: "DENIED"}[strings.HasPrefix(method, "workflow_re")]) {
			t.Errorf("%s: got %d %s", method, response.Code, text)
		}
	}
	for _, key := range []string{"o", ""} { // not even a grain can end a step
		do(t, w.As(grains.Caller{Kind: "Order", Key: key}), doneOf("Order"), "o", forged)
	}
	wantRun(t, w, workflow.Running, "")

	var job string
	for run, err := range grains.All[struct{ Parent struct{ ID string } }](t.Context(), w, "Ship", grains.Range[string]{}) {
		if err != nil {
			t.Fatal(err)
		}
		job = run.State.Parent.ID
	}
	withdraw := grains.Write[string, none]("Ship", "workflow_withdraw")
	stranger, child := w.As(grains.Caller{Kind: "Ship", Key: "x"}), w.As(grains.Caller{Kind: "Ship", Key: "s"})
	do(t, stranger, doneOf("Parent"), "p", anyDone{ID: job, Tag: "Ship"})
	do(t, child, doneOf("Parent"), "p", anyDone{ID: "earlier", Tag: "Ship"})
	do(t, stranger, withdraw, "s", job)
	do(t, w.As(grains.Caller{Kind: "Parent", Key: "p"}), withdraw, "s", "earlier")
	w.Advance(24 * time.Hour)
	if got := status(t, w, parent, "p"); got.Result != "box sent" || job == "" {
		t.Errorf("the parent is %+v", got)
	}
}
