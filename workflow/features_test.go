package workflow_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/transfer"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

func (n *realNode) export() []byte {
	n.t.Helper()
	var file bytes.Buffer
	if _, err := transfer.Export(n.t.Context(), n, &file, transfer.Filter{}, nil); err != nil {
		n.t.Fatal(err)
	}
	return file.Bytes()
}

// importFile imports an export. With statesOnly, that is like putting the grains back.
func (n *realNode) importFile(content []byte, statesOnly bool) {
	n.t.Helper()
	name := filepath.Join(n.t.TempDir(), "keys")
	if err := os.WriteFile(name, content, 0o600); err != nil {
		n.t.Fatal(err)
	}
	file, err := os.Open(name)
	if err != nil {
		n.t.Fatal(err)
	}
	defer file.Close()
	i := transfer.Importer{
		Target: n, File: file, Overwrite: transfer.Permission{Given: true}, StatesOnly: transfer.Permission{Given: statesOnly},
		Progress: func(string, int64, int64, string) {}, Warn: func(string) {}, Paused: func() {},
	}
	if _, err = i.Compare(n.t.Context()); err == nil {
		_, err = i.Write(n.t.Context())
	}
	if err = errors.Join(err, n.ResumeGrains(n.t.Context())); err != nil {
		n.t.Fatal(err)
	}
}

// notes joins three notes. It also waits for an approval, so that two signals can end waits in one transaction.
func notes(w *workflow.Run, _ int) (text string, _ error) {
	approval.Go(w, workflow.Forever)
	for i := range 3 {
		more, err := note.Wait(w.Scope(i), workflow.Forever)
		if err != nil {
			return "", err
		}
		text += more
	}
	return text, nil
}

func TestRunContinuesAfterAnImport(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		service := newOutage()
		kinds := []*grains.Kind{accounts, ships(), newBank().orders(func(w *workflow.Run, _ int) (string, error) {
			step, child, timer := flaky.Go(w, 1), ship.Go(w, "s", "box"), w.Timer("rest", time.Minute)
			_, _ = step.Wait(w)
			_, _ = timer.Wait(w)
			text, _ := note.Wait(w, workflow.Forever)
			child.Cancel(w)
			_, err := child.Wait(w)
			return text + err.Error(), nil
		}, service.part(t))}
		n.Deploy(kinds...)
		do(t, n, order.Start, "o", 0)
		do(t, n, note.WriteMethod, "o", "unread ")
		n.Settle()
		if err := n.PauseGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		file := n.export()
		n.Stop()

		other := newNode(t)
		other.Deploy(kinds...)
		other.importFile(file, false)
		service.over.Store(true)
		other.Advance(time.Minute)
		wantRun(t, other, workflow.Succeeded, "unread quern: RUN_CANCELED: canceled by Order/o")
		if got := cents(t, other, "flaky"); got != 1 {
			t.Errorf("the balance is %d, want 1", got)
		}
	})
}

// TestParkedFunctionFollowsTheState changes a run in each way that bypasses its parked function.
func TestParkedFunctionFollowsTheState(t *testing.T) {
	t.Parallel()
	for name, undo := range map[string]func(t *testing.T, n *realNode, kinds []*grains.Kind){
		"put back": func(t *testing.T, n *realNode, _ []*grains.Kind) {
			t.Helper()
			file := n.export()
			do(t, n, note.WriteMethod, "o", "lost")
			n.Settle()
			n.importFile(file, true)
		},
		"a refused transaction": func(t *testing.T, n *realNode, _ []*grains.Kind) {
			t.Helper()
			do(t, n, setClosed, "{o}a", true)
			txn := handles.NewTxn(n, "o")
			approval.In(txn, "o", true)
			note.In(txn, "o", "lost")
			add.In(txn, "{o}a", 1)
			if err := txn.Commit(t.Context()); !errors.Is(err, closed) {
				t.Fatal(err)
			}
		},
		"a purge": func(t *testing.T, n *realNode, _ []*grains.Kind) {
			t.Helper()
			do(t, n, note.WriteMethod, "o", "lost")
			if _, err := n.Purge(t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Order", Key: "o"}); err != nil {
				t.Fatal(err)
			}
			do(t, n, order.Start, "o", 0)
			do(t, n, note.WriteMethod, "o", "a")
		},
		"a restart": func(_ *testing.T, n *realNode, kinds []*grains.Kind) { n.Deploy(kinds...) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
				kinds := []*grains.Kind{newBank().orders(notes, workflow.CacheFrom(0)), accounts}
				n.Deploy(kinds...)
				do(t, n, order.Start, "o", 0)
				do(t, n, note.WriteMethod, "o", "a")
				n.Settle()
				if workflow.Cached(kinds[0]) == 0 {
					t.Error("the function is not parked")
				}
				undo(t, n, kinds)
				do(t, n, note.WriteMethod, "o", "b")
				do(t, n, note.WriteMethod, "o", "c")
				if got := status(t, n, order, "o"); got.Result != "abc" {
					t.Errorf("the run is %+v", got)
				}
			})
		})
	}
}

func TestEditReplacesTheParkedFunction(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		kind := newBank().orders(notes, workflow.CacheFrom(0))
		n.Deploy(kind)
		do(t, n, order.Start, "o", 0)
		n.Settle()
		if workflow.Cached(kind) == 0 {
			t.Error("the function is not parked")
		}
		var was quernv1.GrainReply
		show := &quernv1.GrainCommand{Kind: "Order", Key: "o", Method: invoke.GrainState}
		if err := n.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainRead, Key: "o", Request: show, Reply: &was}); err != nil {
			t.Fatal(err)
		}
		edit := &quernv1.MaintenanceServiceEditRequest{Kind: "Order", Key: "o", Was: string(was.GetReply())}
		edit.State = strings.Replace(edit.GetWas(), "{", `{"cancel":{"Refusal":"RUN_CANCELED","Message":"edited"},`, 1)
		if _, err := n.Edit(t.Context(), edit); err != nil {
			t.Fatal(err)
		}
		do(t, n, note.WriteMethod, "o", "a")
		wantRun(t, n, workflow.Stopped, "edited")
	})
}

func TestBlockedKeyDelaysARun(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(accounts, newBank().orders(func(w *workflow.Run, _ int) (string, error) { return "", adding("a", 1)(w) }))
		if _, err := n.Block(t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Account", Key: "a"}); err != nil {
			t.Fatal(err)
		}
		do(t, n, order.Start, "o", 0)
		n.Advance(3 * time.Second)
		wantRun(t, n, workflow.Running, "")
		if _, err := n.Unblock(t.Context(), &quernv1.MaintenanceServiceUnblockRequest{Kind: "Account", Key: "a"}); err != nil {
			t.Fatal(err)
		}
		n.Advance(time.Minute)
		wantRun(t, n, workflow.Succeeded, "")
	})
}

func TestEraseLeavesNothing(t *testing.T) {
	t.Parallel()
	echo := grains.Write[string, string]("Echo", "Say")
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(ships(),
			grains.New("Echo", grains.OnWrite(echo, func(_ *int, _ *grains.Turn, text string) (string, error) { return text, nil })),
			newBank().orders(func(w *workflow.Run, _ int) (string, error) {
				text, _ := note.Wait(w, workflow.Forever)
				w.Report(text)
				_, _ = workflow.Call(w, echo, "e", text)
				_ = workflow.Transact(w, "both", "home", func(txn *handles.Txn) { echo.In(txn, "e", text) })
				_, err := workflow.All(w, ship.Go(w, "s", "box"))
				return "", err
			}))
		do(t, n, order.Start, "o", 0)
		do(t, n, note.WriteMethod, "o", "secret")
		do(t, n, note.WriteMethod, "o", "secret")
		n.Settle()
		do(t, n, order.Erase, "o", none{})
		wantRun(t, n, "", "")
		if child := status(t, n, ship, "s"); child.Phase != "" {
			t.Errorf("the child is %+v", child)
		}
		remains := func() (lines []string) {
			for line := range strings.Lines(string(n.export())) {
				if strings.Contains(line, "secret") || strings.Contains(line, "InNlY3JldC") || strings.Contains(line, "c2VjcmV0") || strings.Contains(line, "ZWNyZXQ") {
					lines = append(lines, line)
				}
			}
			return lines
		}
		// The replies of calls are stored results of the grain that was called.
		if got := strings.Join(remains(), ""); got == "" || strings.Contains(got, `"Order"`) {
			t.Errorf("after Erase, the export has %s", got)
		}
		if _, err := n.Purge(t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Echo", Key: "e"}); err != nil {
			t.Fatal(err)
		}
		n.Settle()
		if got := remains(); len(got) > 0 {
			t.Errorf("after both purges, the export has %s", got)
		}
	})
}

func TestEraseWithManyChildren(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(ships(), order.Kind(func(w *workflow.Run, count int) (string, error) {
			for i := range count {
				ship.Go(w.Scope(i), string(rune('A'+i)), "box")
			}
			return "", w.Sleep("wait", time.Hour)
		}))
		const count = 1100 // more than a grain's pending messages
		do(t, n, order.Start, "o", count)
		n.Settle()
		do(t, n, order.Erase, "o", none{})
		n.Advance(5 * time.Second)
		n.wantNoGrains("Ship")
		n.wantNoGrains("Order")
	})
}

// After a restart, the task of a call asks its run whether the code still makes that call. An erasure can come first.
func TestQuestionToAnErasedRunRunsNoCode(t *testing.T) {
	t.Parallel()
	ask := grains.Write[string, bool]("Asker", "Ask")
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(
			grains.New("Asker", grains.OnWrite(ask, func(_ *int, turn *grains.SlowTurn, key string) (bool, error) {
				type confirmation struct{ Path, Problem string }
				c, err := grains.Read[confirmation, confirmation]("Order", "workflow_confirm").Call(turn, turn, key, confirmation{Path: "Pay"})
				return c.Problem == "", err
			})),
			newBank().orders(func(_ *workflow.Run, cents int) (string, error) {
				t.Errorf("the function has run with the request %d", cents)
				return "", nil
			}))
		if do(t, n, ask, "a", "erased") {
			t.Error("the run reaches the call")
		}
	})
}
