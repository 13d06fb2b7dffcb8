package grains_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	archiveLog   = grains.NewFeed[string]("Archive", "log")
	archiveFiles = grains.NewTable[string, int]("Archive", "files")
	archiveDo    = grains.Write[int, int]("Archive", "Do")
	archiveTask  = grains.NewTask[int, int]("Archive", "Read")
)

// An archive is a grain with more entries than a page has, and a running task. The log has 3 MB.
type archive struct {
	*testnode.Rig

	t       *testing.T
	attempt *grains.TaskTurn
	step    func(*grains.Turn)
}

const archived = 1500

func archiveName(i int) string { return fmt.Sprintf("%04d", i) }

func newArchive(t *testing.T) *archive {
	t.Helper()
	a, attempts := &archive{Rig: testnode.New(t), t: t}, make(chan *grains.TaskTurn, 1)
	kind := grains.New("Archive",
		grains.OnWrite(archiveDo, func(_ *int, t *grains.Turn, _ int) (int, error) { a.step(t); return 0, nil }),
		grains.OnTask(archiveTask, func(t *grains.TaskTurn, _ int) (int, error) {
			attempts <- t
			<-t.Done()
			return 0, t.Err()
		}, func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }),
	).Keeps(archiveLog, archiveFiles)
	a.Deploy(kind)
	a.do(func(t *grains.Turn) {
		for i := 1; i <= archived; i++ {
			archiveLog.Append(t, archiveName(i)+strings.Repeat("x", 2000))
			archiveFiles.Put(t, archiveName(i), i)
		}
	})
	a.Deploy(kind) // the entries are no longer in memory
	a.do(func(t *grains.Turn) { archiveTask.Start(t, 0, grains.Timeout(time.Hour)) })
	a.attempt = <-attempts
	return a
}

func (a *archive) do(step func(*grains.Turn)) {
	a.t.Helper()
	a.step = step
	if _, err := archiveDo.Call(a.t.Context(), a, "k", 0); err != nil {
		a.t.Fatal(err)
	}
}

func TestTaskScansAFeed(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newArchive, func(t *testing.T, a *archive) {
		seen := 10
		for e, err := range archiveLog.Scan(a.attempt, 10) {
			seen++
			if err != nil || e.Seq != uint64(seen) || e.Value[:4] != archiveName(seen) || e.Time.IsZero() {
				t.Fatalf("entry %d is %d, %.4q, %v", seen, e.Seq, e.Value, err)
			}
			if seen == 11 {
				a.do(func(t *grains.Turn) { archiveLog.Append(t, "later") })
			}
		}
		if seen != archived {
			t.Errorf("the loop has ended at entry %d, want %d", seen, archived)
		}
		for e, err := range archiveLog.Scan(a.attempt, archived+1) {
			t.Errorf("after the last entry, the loop got %v, %v", e, err)
		}

		var last error
		for e, err := range archiveLog.Scan(a.attempt, 0) {
			if e.Seq == 1 {
				a.do(func(t *grains.Turn) { archiveLog.Trim(t, 10) })
			}
			last = err
		}
		if !errors.Is(last, failure.CursorTrimmed) {
			t.Errorf("a loop that has missed entries ended with %v", last)
		}
	})
}

func TestScanReportsAGapAtItsStart(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newArchive, func(t *testing.T, a *archive) {
		for _, row := range []struct {
			keep    int
			after   uint64
			entries int
			err     error
		}{
			{10, 0, 10, nil},
			{10, archived - 10, 10, nil},
			{10, archived - 11, 0, failure.CursorTrimmed},
			{10, archived + 1, 0, failure.CursorAhead},
			{10, math.MaxUint64, 0, failure.CursorAhead},
			{0, 0, 0, nil},
			{0, archived - 1, 0, failure.CursorTrimmed},
			{0, archived, 0, nil},
		} {
			a.do(func(t *grains.Turn) { archiveLog.Trim(t, row.keep) })
			var entries int
			var last error
			for _, err := range archiveLog.Scan(a.attempt, row.after) {
				last = err
				if err == nil {
					entries++
				}
			}
			if entries != row.entries || !errors.Is(last, row.err) {
				t.Errorf("with %d entries left, the loop after %d got %d entries and %v, want %d and %v", row.keep, row.after, entries, last, row.entries, row.err)
			}
		}
	})
}

func TestTaskScansATable(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newArchive, func(t *testing.T, a *archive) {
		seen := 0
		for row, err := range archiveFiles.Scan(a.attempt) {
			seen++
			if err != nil || row.Key != archiveName(seen) || row.Value != seen {
				t.Fatalf("row %d is %v, %v", seen, row, err)
			}
		}
		var values []int
		for row, err := range archiveFiles.ScanFrom(a.attempt, "0700") {
			if values = append(values, row.Value); err != nil || len(values) == 2 {
				break
			}
		}
		if seen != archived || !slices.Equal(values, []int{700, 701}) {
			t.Errorf("the first loop has seen %d rows, and the second %v", seen, values)
		}
	})
}

func TestOnlyItsOwnTaskScansAGrain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newArchive, func(t *testing.T, a *archive) {
		for key, from := range map[string]handles.Invoker{"k": a, "other": a.attempt} {
			q := &quernv1.GrainCommand{Kind: "Archive", Key: key, Method: invoke.GrainFollow, Request: feedpage.Scan{Collection: "files"}.Append(nil)}
			err := from.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainRead, Key: key, Request: q, Reply: new(quernv1.GrainReply)})
			if !errors.Is(err, failure.Denied) {
				t.Errorf("the scan of %s got %v, want DENIED", key, err)
			}
		}
		var last error
		for _, err := range notices.Scan(a.attempt, 0) {
			last = err
		}
		if !errors.Is(last, failure.InvalidField) {
			t.Errorf("the scan of another kind's feed got %v", last)
		}
	})
}
