package grains_test

import (
	"bytes"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// restartWith restarts the runtime after it has edited every stored message.
func (e *errands) restartWith(edit func(*storev1.MessageRecord)) {
	e.t.Helper()
	e.stop()
	ctx, edited := e.t.Context(), storage.Batch{Epoch: 9}
	err := e.store.Scan(ctx, 0, []byte("m"), []byte("n"), func(key, value []byte) bool {
		var m storev1.MessageRecord
		err := m.UnmarshalVT(value)
		if err == nil {
			edit(&m)
			value, err = m.MarshalVT()
		}
		edited.Records = append(edited.Records, storage.Record{Key: bytes.Clone(key), Value: value})
		if err != nil {
			e.t.Error(err)
		}
		return true
	})
	if err != nil || len(edited.Records) == 0 {
		e.t.Fatalf("found %d messages: %v", len(edited.Records), err)
	}
	if _, err := e.store.Raise(ctx, []storage.Raise{{Epoch: edited.Epoch}}); err != nil {
		e.t.Fatal(err)
	}
	e.store.Commit(ctx, []storage.Batch{edited})
	e.open(e.t)
}

func TestTaskRunsOutOfAttemptNumbers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start")
		e.wantAttempt(1).returns("", grains.Later(time.Minute))
		e.restartWith(func(m *storev1.MessageRecord) { m.Task.Attempt = math.MaxInt32 - 1 })
		bubble.Pass(time.Minute + time.Second)
		e.wantAttempt(math.MaxInt32).returns("", grains.Later(time.Second))
		bubble.Pass(2 * time.Second)
		e.wantNoAttempt()
		e.wantResults("LIMIT")
		e.wantNoRecords()
	})
}

func TestFailuresDoNotWrap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start")
		e.wantAttempt(1).returns("", errBroken)
		e.restartWith(func(m *storev1.MessageRecord) { m.Failures = math.MaxUint32 - 1 })
		for number := 2; number <= 4; number++ {
			if err := e.command(invoke.GrainRetry, "k"); err != nil {
				t.Fatal(err)
			}
			e.wantAttempt(number).returns("", errBroken)
			e.checkTroubles("after a further failure", 0, 1)
		}
	})
}
