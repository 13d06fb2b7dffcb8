package data_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestAdmission tries each admission check on each path to a handler.
func TestAdmission(t *testing.T) {
	t.Parallel()
	type row = [7]string
	paths := row{"call", "batch", "message", "task", "joint", "hold", "import"}
	for _, check := range []struct {
		name string
		try  func(*admissionRig) string
		want row
	}{
		{"none", (*admissionRig).outcome, row{"runs", "runs", "runs", "runs", "runs", "runs", "runs"}},
		{"read-only", tryReadOnly, row{"READ_ONLY", "READ_ONLY", "waits", "waits", "READ_ONLY", "READ_ONLY", "READ_ONLY"}},
		{"overload", tryOverloaded, row{"yields", "yields", "yields", "yields", "yields", "yields", "runs"}},
		{"crash marks", tryAfterCrash, row{"marked", "marked", "marked", "marked", "marked", "marked", "marked"}},
		{"blocks", tryBlocked, row{"DENIED", "DENIED", "waits", "waits", "DENIED", "DENIED", "runs"}},
		{"hangs", tryAfterHang, row{"OVERLOADED", "OVERLOADED", "waits", "runs", "OVERLOADED", "OVERLOADED", "HANDLER_FAILED"}},
	} {
		for i, path := range paths {
			t.Run(check.name+"/"+path, func(t *testing.T) {
				bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
					if got := check.try(newAdmissionRig(r, path)); got != check.want[i] {
						t.Errorf("got %s, want %s", got, check.want[i])
					}
				})
			})
		}
	}
}

func tryReadOnly(a *admissionRig) string { return a.outcomeWhile(a.setReadOnly) }

func tryBlocked(a *admissionRig) string {
	return a.outcomeWhile(func(blocked bool) {
		if blocked {
			a.must(a.Block(a.t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Order", Key: a.key}))
		} else {
			a.must(a.Unblock(a.t.Context(), &quernv1.MaintenanceServiceUnblockRequest{Kind: "Order", Key: a.key}))
		}
	})
}

// tryOverloaded makes the kind costly. It returns "yields" if a later call of a cheap kind overtakes the handler.
func tryOverloaded(a *admissionRig) string {
	ctx := a.t.Context()
	for range 3 {
		a.must(occupy.Call(ctx, a, a.key, 300*time.Millisecond))
	}
	var yielded atomic.Bool
	a.onNextRun(func() { yielded.Store(a.pinged.Load()) })
	go func() { _, _ = occupy.Call(ctx, a, a.key, 100*time.Millisecond) }()
	synctest.Wait()
	go func() {
		<-time.After(50 * time.Millisecond)
		_, _ = ping.Call(ctx, a, a.key, true)
	}()
	outcome := a.outcome()
	if outcome == "runs" && yielded.Load() {
		return "yields"
	}
	return outcome
}

// tryAfterCrash loses the node during the handler. It returns "marked" if the next try has a durable crash mark.
func tryAfterCrash(a *admissionRig) string {
	a.onNextRun(func() { a.Store.OnCommit(faultstore.Refuse) })
	a.outcome()
	_ = a.Close(a.t.Context()) // the store refuses its commits
	a.Node = nil
	a.Store.OnCommit(nil)

	var marked atomic.Bool
	a.onNextRun(func() {
		marked.Store(slices.ContainsFunc(a.records('u'), func(r storage.Record) bool { return bytes.Contains(r.Value, []byte(`"marked":true`)) }))
	})
	a.start()
	if !a.isStored() {
		a.must(nil, a.reach(callinfo.With(a.t.Context(), &callinfo.Info{Resent: true})))
	}
	bubble.Pass(5 * time.Second)
	if marked.Load() {
		return "marked"
	}
	return "unmarked"
}

// tryAfterHang tries again just after the handler has been abandoned.
func tryAfterHang(a *admissionRig) string {
	release := make(chan struct{})
	defer close(release)
	a.onNextRun(func() { <-release })
	go func() { _ = a.reach(a.t.Context()) }() // the caller's goroutine may be the one that hangs
	bubble.Pass(6 * time.Second)
	return a.outcome()
}

var (
	occupy     = grains.Write[time.Duration, bool]("Order", "Occupy") // blocks the shard
	startProbe = grains.Write[bool, bool]("Order", "StartProbe")
	probeTask  = grains.NewTask[bool, bool]("Order", "Probe")
	sendProbe  = grains.Write[string, bool]("Prober", "Send")
	ping       = grains.Write[bool, bool]("Prober", "Ping")

	// probed is the state whose index function reports a run. Unlike a handler, that function also runs for an import.
	probed = order{City: "probed"}
)

// admissionRig reaches the user code of one grain on one path.
type admissionRig struct {
	*rig

	path     string
	key      string // in shard 1; senders and the homes of transactions are in shard 0
	exported []*quernv1.KeyRecord
	ran      atomic.Bool
	pinged   atomic.Bool
	hook     atomic.Pointer[func()]
}

func newAdmissionRig(r *rig, path string) *admissionRig {
	a := &admissionRig{rig: r, path: path, key: keyIn(1)}
	r.Store.OfferJoints(path == "joint")
	r.Env.Runtime = func(cfg *actors.Config) { cfg.CountsCrashes = true }
	a.start()
	a.set(a.key, probed)
	exported, err := a.ExportKeys(a.t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Order"})
	a.must(nil, err)
	a.exported = exported.GetKeys()
	a.set(a.key, order{City: "Oslo"})
	return a
}

// start starts a node and loads the grains, because only resident grains take the fast paths.
func (a *admissionRig) start() {
	target := orders(
		grains.OnIndex(byCity, func(o *order) []string {
			if o.City == probed.City {
				a.reportRun()
			}
			return nil
		}),
		grains.OnWrite(occupy, func(_ *order, _ *grains.Turn, d time.Duration) (bool, error) {
			<-time.After(d)
			return true, nil
		}),
		grains.OnWrite(startProbe, func(_ *order, t *grains.Turn, _ bool) (bool, error) {
			probeTask.Start(t, true)
			return true, nil
		}),
		grains.OnTask(probeTask, func(*grains.TaskTurn, bool) (bool, error) {
			a.reportRun()
			return true, nil
		}, func(*order, *grains.Turn, grains.Result[bool, bool]) error { return nil }))
	prober := grains.New("Prober",
		grains.OnWrite(sendProbe, func(_ *int, t *grains.Turn, to string) (bool, error) {
			set.Send(t, to, probed)
			return true, nil
		}),
		grains.OnWrite(ping, func(_ *int, _ *grains.Turn, pinged bool) (bool, error) {
			a.pinged.Store(pinged)
			return true, nil
		}))
	a.Deploy(target, prober)
	a.must(ping.Call(a.t.Context(), a, keyIn(0), false))
	a.must(ping.Call(a.t.Context(), a, a.key, false))
	a.must(get.Call(a.t.Context(), a, a.key, struct{}{}))
	bubble.Pass(time.Second)
}

func (a *admissionRig) onNextRun(hook func()) { a.hook.Store(&hook) }

func (a *admissionRig) reportRun() {
	a.ran.Store(true)
	if hook := a.hook.Swap(nil); hook != nil {
		(*hook)()
	}
}

// isStored reports whether the path has no caller, so that the node repeats its work.
func (a *admissionRig) isStored() bool { return a.path == "message" || a.path == "task" }

func (a *admissionRig) reach(ctx context.Context) (err error) {
	switch a.path {
	case "call":
		_, err = set.Call(ctx, a, a.key, probed)
	case "batch":
		err = a.submitBatch(ctx)
	case "message":
		_, err = sendProbe.Call(ctx, a, keyIn(0), a.key)
	case "task":
		_, err = startProbe.Call(ctx, a, a.key, true)
	case "joint", "hold":
		txn := handles.NewTxn(a, keyIn(0))
		set.In(txn, a.key, probed)
		err = txn.Commit(ctx)
	case "import":
		in := &quernv1.TransferServiceImportRequest{Key: a.key, Kind: "Order", Keys: a.exported, Overwrite: true, StatesOnly: true}
		out := new(quernv1.TransferServiceImportResponse)
		err = a.Invoke(ctx, &handles.Operation{Method: invoke.ImportKeys, Key: a.key, Request: in, Reply: out})
		for _, failed := range out.GetFailures() {
			reason, _ := failure.ParseReason(failed.GetReason())
			err = failure.New(reason, "%s", failed.GetMessage())
		}
	}
	return err
}

// batchDone implements op.Finisher for a batch of one command.
type batchDone chan struct{}

func (done batchDone) Finished([]uint32) { close(done) }

// submitBatch submits a batch as a client's stream does. In the node's own process, a handles.Batch makes single calls.
func (a *admissionRig) submitBatch(ctx context.Context) error {
	request, err := proto.Marshal(&quernv1.GrainCommand{
		Key: a.key, Kind: "Order", Method: "Set", Request: []byte(`{"City":"probed"}`), Encoding: quernv1.Encoding_ENCODING_JSON,
	})
	if err != nil {
		return err
	}
	done := make(batchDone)
	list := []op.Command{{Method: invoke.GrainWrite, Request: request, Info: callinfo.From(ctx), Shard: 1}}
	a.SubmitCommands(&op.Commands{List: list, Done: done}, []uint32{0})
	<-done
	if list[0].Left {
		_, err = set.Call(ctx, a, a.key, probed)
	} else if list[0].Err != nil {
		err = list[0].Err
	}
	return err
}

// outcome takes the path, and returns "runs", "waits" or the reason of a refusal.
func (a *admissionRig) outcome() string { return a.outcomeOf(a.reach) }

func (a *admissionRig) outcomeOf(cause func(context.Context) error) string {
	a.ran.Store(false)
	ctx, cancel := context.WithTimeout(a.t.Context(), time.Second)
	defer cancel()
	err := cause(ctx)
	bubble.Pass(2 * time.Second)
	refusal, refused := errors.AsType[*failure.Error](err)
	switch {
	case refused && !a.ran.Load():
		return refusal.Reason.String()
	case err != nil:
		return "the unexpected error " + err.Error()
	case a.ran.Load():
		return "runs"
	default:
		return "waits"
	}
}

// outcomeWhile is like outcome while an operator's restriction is on. It checks that the handler runs afterward.
func (a *admissionRig) outcomeWhile(restrict func(on bool)) string {
	cause := a.reach
	if a.isStored() { // the message or the task must exist before the restriction
		a.must(nil, a.PauseGrains(a.t.Context()))
		a.must(nil, a.reach(a.t.Context()))
		cause = a.ResumeGrains
	}
	restrict(true)
	outcome := a.outcomeOf(cause)
	restrict(false)
	a.must(nil, cause(a.t.Context()))
	bubble.Pass(6 * time.Second)
	if !a.ran.Load() {
		a.t.Error("the handler has not run after the restriction ended")
	}
	return outcome
}

func TestRefusedWriteStoresNoFencingToken(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders())
		write := func(token uint64) error {
			_, err := set.Guarded(handles.Guard{Lock: "l", Token: token}).Call(t.Context(), r, "a", order{City: "Oslo"})
			return err
		}
		r.must(nil, write(1))
		r.setReadOnly(true)
		wantError(t, write(2), failure.ReadOnly, "")
		r.setReadOnly(false)
		r.must(nil, write(1))
	})
}
