package grains_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var repeats = steps{"repeat": sends("tick", grains.Named("tick"), grains.Every(time.Minute))}

func TestBackgroundWorkNeedsItsFeature(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lacking := func(name string) error { return failure.New(failure.StateTooNew, "a node lacks %s", name) }
		e := newErrands(t, actors.Config{UseFeature: lacking}, repeats)
		for _, step := range []string{"start", "repeat"} {
			if _, err := act.Call(t.Context(), e, "k", step); !errors.Is(err, failure.StateTooNew) {
				t.Errorf("%s returned %v, want STATE_TOO_NEW", step, err)
			}
		}
		e.wantNoRecords()
	})
}

// TestEarlierReleaseRunsNoBackgroundWork strips the stored records of the fields that earlier
// releases do not know. It checks that the stripped messages are kept and that no handler runs for
// them.
func TestEarlierReleaseRunsNoBackgroundWork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		sameName := grains.NewTask[string, string]("Script", "Step")
		e := &errands{store: durableStore(), stepper: stepper{steps: steps{
			"repeat": repeats["repeat"], "start": func(t *grains.Turn) error { sameName.Start(t, "task"); return nil },
		}}}
		kind := e.kind(grains.OnTask(sameName, e.attempt, e.receive))
		e.rig = newRig(t, e.store, kind)
		e.run("k", "repeat", "start")
		e.stop()
		var batch storage.Batch
		batch.Epoch, _ = e.rt.Epoch(0)
		err := e.store.Scan(t.Context(), 0, []byte("m"), []byte("n"), func(key, value []byte) bool {
			var m storev1.MessageRecord
			if err := proto.Unmarshal(value, &m); err != nil {
				t.Error(err)
			}
			m.Task, m.Repeat = nil, nil
			value, _ = proto.Marshal(&m)
			batch.Records = append(batch.Records, storage.Record{Key: slices.Clone(key), Value: value})
			return true
		})
		if verdict := e.store.Commit(t.Context(), []storage.Batch{batch})[0]; err != nil || verdict.Status != storage.Done {
			t.Fatal(err, verdict)
		}
		e.rig = newRig(t, e.store, kind)
		bubble.Pass(2 * time.Minute)
		e.wantStatus("failed", "failed")
		if e.count("tick")+e.count("task") > 0 {
			t.Errorf("these steps have run: %q", e.stepper.done)
		}
		for range 2 {
			if err := e.command(handles.GrainDrop, "k"); err != nil {
				t.Fatal(err)
			}
		}
		e.wantNoRecords() // includes the stale entry of the task queue
	})
}

func (e *errands) importKey(record *quernv1.KeyRecord) string {
	e.t.Helper()
	var reply quernv1.TransferServiceImportResponse
	request := &quernv1.TransferServiceImportRequest{Key: "k", Kind: "Script", Keys: []*quernv1.KeyRecord{record}}
	if err := e.Invoke(e.t.Context(), &handles.Operation{Method: handles.ImportKeys, Key: "k", Request: request, Reply: &reply}); err != nil {
		e.t.Fatal(err)
	}
	if failures := reply.GetFailures(); len(failures) > 0 {
		return failures[0].GetMessage()
	}
	return ""
}

func TestImportBackgroundWork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from := newErrands(t, actors.Config{}, repeats)
		from.run("k", "start", "repeat")
		id := from.wantAttempt(1).ID()
		page, err := from.rt.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Script", Limit: 10})
		if err != nil {
			t.Fatal(err)
		}
		from.stop()

		to, exported := newErrands(t, actors.Config{Paused: true}, nil), page.GetKeys()[0]
		for want, damage := range map[string]func(task, tick *storev1.MessageRecord){
			"the imported grain":    func(task, _ *storev1.MessageRecord) { task.Key = "other" },
			"its timeout is 0 ms":   func(task, _ *storev1.MessageRecord) { task.Task.TimeoutMs = 0 },
			"must start with task:": func(_, tick *storev1.MessageRecord) { tick.Method = "Step" },
			"store ID has 0 bytes":  func(task, _ *storev1.MessageRecord) { task.Task.StoreId = nil },
			"but not both":          func(task, tick *storev1.MessageRecord) { task.Repeat = tick.GetRepeat() },
			"sometimes":             func(_, tick *storev1.MessageRecord) { tick.Repeat.Schedule = "sometimes" },
		} {
			damaged := proto.CloneOf(exported)
			damage(damaged.GetMessages()[0], damaged.GetMessages()[1])
			if got := to.importKey(damaged); !strings.Contains(got, want) {
				t.Errorf("the import failed with %q, want %q", got, want)
			}
		}
		for range 2 {
			if got := to.importKey(exported); got != "" {
				t.Fatal(got)
			}
		}
		to.resume()
		bubble.Pass(time.Second)
		a := to.wantAttempt(2)
		a.returns("out", nil)
		if a.ID() != id || to.results[0].ID != id {
			t.Errorf("the task had the ID %s, but the imported task has %s and its result has %s", id, a.ID(), to.results[0].ID)
		}
		bubble.Pass(2 * time.Minute)
		if to.count("tick") != 2 {
			t.Errorf("%d ticks ran in two minutes, want 2", to.count("tick"))
		}
		to.wantResults("out")
	})
}
