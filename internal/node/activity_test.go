package node_test

import (
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	breaks  = grains.Write[int, int]("Fault", "Break")
	refuses = grains.Write[int, int]("Fault", "Refuse")
	sends   = grains.Write[string, int]("Fault", "Send")
)

// faults returns a kind whose handlers panic or refuse messages.
func faults() *grains.Kind {
	return grains.New("Fault",
		grains.OnWrite(breaks, func(*int, *grains.Turn, int) (int, error) { panic("a defect") }),
		grains.OnWrite(refuses, func(*int, *grains.Turn, int) (int, error) { return 0, failure.Refusal("NO") }),
		grains.OnWrite(sends, func(_ *int, t *grains.Turn, to string) (int, error) { refuses.Send(t, to, 0); return 0, nil }),
	)
}

// TestActivity checks that Activity reports hot keys, as well as the holder and the waiters of a
// lock. Activity must also report refused messages until they are dropped.
func TestActivity(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testActivity)
}

func testActivity(t *testing.T) {
	n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 8, Node: "n1", Kinds: []*grains.Kind{faults()}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	// next returns a response that reflects everything that has happened so far.
	next := func() *quernv1.MaintenanceServiceActivityResponse {
		t.Helper()
		time.Sleep(time.Minute)
		a, err := n.Activity(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	if a := next(); len(a.GetFindings()) != 0 || a.GetStatus().GetShardsOwned() != 8 || len(a.GetNodes()) != 1 {
		t.Errorf("at the beginning there is %v", a)
	}

	lock := handles.NewLock(n, "busy")
	lease, err := lock.Acquire(t.Context(), handles.LockOptions{Owner: "the holder"})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan error, 1)
	go func() {
		next, err := lock.Acquire(t.Context(), handles.LockOptions{Owner: "the next"})
		if err == nil {
			err = next.Release(t.Context())
		}
		got <- err
	}()
	if _, err := sends.Call(t.Context(), n, "sender", "receiver"); err != nil {
		t.Fatal(err)
	}
	if _, err := breaks.Call(t.Context(), n, "broken", 0); !errors.Is(err, failure.HandlerFailed) {
		t.Fatal(err)
	}
	a := next()
	if w := a.GetWaits(); len(w) != 1 || w[0].GetKey() != "busy" || w[0].GetNode() != "n1" || w[0].GetWaiting() != 1 {
		t.Errorf("these locks are waited for: %v", w)
	} else if l := w[0].GetLock(); l.GetHolders()[0].GetOwner() != "the holder" || l.GetHolders()[0].GetHeldFor().AsDuration() != time.Minute || l.GetQueue()[0].GetOwner() != "the next" {
		t.Errorf("the lock is %v", l)
	}
	if m := a.GetTroubles(); len(m) != 1 || m[0].GetKey() != "sender" || !m[0].GetRefused() || !strings.Contains(m[0].GetWhy(), "NO") {
		t.Errorf("these messages are in trouble: %v", m)
	}
	var alerts []string
	for _, f := range a.GetFindings() {
		alerts = append(alerts, f.GetAlert())
	}
	if !slices.Equal(alerts, []string{"QuernDefect", "QuernMessagesKept"}) {
		t.Errorf("the findings are %v", a.GetFindings())
	}

	if err := errors.Join(lease.Release(t.Context()), <-got); err != nil {
		t.Fatal(err)
	}
	var messages []struct{ ID string }
	mailCommand(t, n, invoke.GrainRead, invoke.GrainMessages, "", &messages)
	if len(messages) != 1 {
		t.Fatalf("%d messages wait", len(messages))
	}
	mailCommand(t, n, invoke.GrainWrite, invoke.GrainDrop, messages[0].ID, nil)
	time.Sleep(time.Minute)
	if a := next(); len(a.GetTroubles()) != 0 || len(a.GetWaits()) != 0 {
		t.Errorf("afterwards there is %v", a)
	}
}

// mailCommand sends a command that manages the sender's messages.
func mailCommand(t *testing.T, n *node.Node, way *handles.Method, method, id string, into any) {
	t.Helper()
	request, err := json.Marshal(id)
	if err != nil {
		t.Fatal(err)
	}
	var reply quernv1.GrainReply
	if err := n.Invoke(t.Context(), &handles.Operation{Method: way, Key: "sender", Reply: &reply, Request: &quernv1.GrainCommand{
		Kind: "Fault", Method: method, Key: "sender", Request: request, Encoding: quernv1.Encoding_ENCODING_JSON,
	}}); err != nil {
		t.Fatal(err)
	}
	if into != nil {
		if err := json.Unmarshal(reply.GetReply(), into); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRunawayIsAFinding checks that a runaway grain is reported as a finding until the grain has
// stopped.
func TestRunawayIsAFinding(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		spin := grains.Write[int, int]("Top", "Spin")
		tops := grains.New("Top", grains.OnWrite(spin, func(_ *int, t *grains.Turn, left int) (int, error) {
			if left > 0 {
				spin.Send(t, t.Key(), left-1, grains.After(0))
			}
			return 0, nil
		}))
		n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{tops}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		if _, err := spin.Call(t.Context(), n, "wild", 11_000); err != nil {
			t.Fatal(err)
		}
		for _, want := range []int{1, 0} {
			time.Sleep(40 * time.Second)
			a, err := n.Activity(t.Context(), nil)
			if f := a.GetFindings(); err != nil || len(f) != want || want == 1 && !strings.Contains(f[0].GetWhat(), "Spin of Top/wild") {
				t.Errorf("got %v, %v; want %d findings", f, err, want)
			}
		}
	})
}
