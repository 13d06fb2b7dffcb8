package command

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/transfer"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// importTarget is a node that imports a file with two rooms that take several requests, among small rooms.
type importTarget struct {
	*testnode.Rig

	source *testnode.Rig
	file   string
	// beforeEnd runs before the last request of each upload.
	beforeEnd func(key string)
	tries     map[string]int // how often each key has come that far
	warnings  []string
	// losesReply makes the outcome of the next request unknown.
	losesReply bool
}

func newImportTarget(t *testing.T) *importTarget {
	t.Helper()
	source := testnode.New(t)
	source.Deploy(rooms())
	for key, bytes := range map[string]int{"a": 1, "b": 200_000, "c": 1, "d": 200_000, "e": 1} {
		if _, err := roomPost.Call(t.Context(), source, key, posting{Topic: key, N: 3, Bytes: bytes}); err != nil {
			t.Fatal(err)
		}
	}
	var file strings.Builder
	if _, err := transfer.Export(t.Context(), source, &file, transfer.Filter{}, nil); err != nil {
		t.Fatal(err)
	}
	bubble.Pass(5 * time.Second) // so that the target starts above the epoch of the file
	n := &importTarget{Rig: testnode.New(t), source: source, file: writeFile(t, "keys", file.String()), tries: make(map[string]int)}
	n.Deploy(rooms())
	return n
}

func (n *importTarget) Invoke(ctx context.Context, op *handles.Operation) error {
	q, _ := op.Request.(*quernv1.TransferServiceImportRequest)
	for _, r := range q.GetKeys() {
		if r.GetPart() > 0 && !r.GetMore() {
			n.tries[r.GetKey()]++
			n.beforeEnd(r.GetKey())
		}
	}
	err := n.Rig.Invoke(ctx, op)
	if n.losesReply {
		n.losesReply = false
		return failure.New(failure.OutcomeUnknown, "lost the connection to the owner")
	}
	return err
}

func (n *importTarget) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	for _, op := range ops {
		op.Err = n.Invoke(ctx, op)
	}
}

// restartOnce restarts the node during the first upload of each key.
func (n *importTarget) restartOnce(key string) {
	if n.tries[key] == 1 {
		n.Deploy(rooms())
	}
}

func (n *importTarget) importFile(t *testing.T) (transfer.Counts, error) {
	t.Helper()
	file, err := os.Open(n.file)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	i := transfer.Importer{
		Target:   n,
		File:     file,
		Progress: func(string, int64, int64, string) {},
		Warn:     func(message string) { n.warnings = append(n.warnings, message) },
		Paused:   func() {},
	}
	if _, err := i.Compare(t.Context()); err != nil {
		t.Fatal(err)
	}
	return i.Write(t.Context())
}

// wantRooms checks that the target has the same rooms as the source.
func (n *importTarget) wantRooms(t *testing.T, keys ...string) {
	t.Helper()
	for _, key := range keys {
		want, err := roomSum.Call(t.Context(), n.source, key, struct{}{})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := roomSum.Call(t.Context(), n.Rig, key, struct{}{}); got != want || err != nil {
			t.Errorf("room %s is %+v, %v; want %+v", key, got, err, want)
		}
	}
}

// A new store's epoch is a second ahead of the clock. If the import raised it only once the clock had caught up, it
// would end its own upload.
func TestImportRaisesEpochsOnlyAtItsStart(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newImportTarget, func(t *testing.T, n *importTarget) {
		n.beforeEnd = func(string) { bubble.Pass(2 * time.Minute) }
		if _, err := n.importFile(t); err != nil || n.tries["b"] != 1 || n.tries["d"] != 1 {
			t.Errorf("got %v after the tries %v; want one for each key", err, n.tries)
		}
	})
}

func TestImportRepeatsLostUploads(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newImportTarget, func(t *testing.T, n *importTarget) {
		n.beforeEnd = n.restartOnce
		counts, err := n.importFile(t)
		if err != nil || counts.Added != 5 || counts.Total() != 5 {
			t.Fatalf("got %+v, %v; want 5 added keys", counts, err)
		}
		if n.tries["b"] != 2 || n.tries["d"] != 2 || len(n.warnings) != 2 || !strings.HasPrefix(n.warnings[0], "line ") {
			t.Errorf("got the tries %v and the warnings %q; want two tries and one warning with its line for each key", n.tries, n.warnings)
		}
		n.wantRooms(t, "a", "b", "c", "d", "e")
	})
}

func TestImportGivesUpAnUploadThatIsAlwaysLost(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newImportTarget, func(t *testing.T, n *importTarget) {
		n.beforeEnd = func(string) { bubble.Pass(11 * time.Minute) } // the shard abandons the upload
		counts, err := n.importFile(t)
		if !errors.Is(err, failure.Moving) || counts.Total() != 1 || n.tries["b"] != 5 {
			t.Errorf("got %+v, %v after the tries %v; want one key, and MOVING after 5 tries", counts, err, n.tries)
		}
	})
}

// replace copies a room from the source, in the way in which a grain is put back.
func (n *importTarget) replace(ctx context.Context, key string) error {
	r := transfer.Replacement{Target: n, Kind: "Room", Timeout: time.Second}
	return r.Write(ctx, func(yield func(*quernv1.KeyRecord) error) error {
		q := &quernv1.TransferServiceExportRequest{Kind: "Room", Prefix: key, Parts: true}
		for {
			page, err := n.source.ExportKeys(ctx, q)
			if err != nil {
				return err
			}
			part := page.GetKeys()[0]
			if err := yield(part); err != nil || !part.GetMore() {
				return err
			}
			q.After = page.GetNext()
		}
	})
}

func TestReplacementRepeatsALostUpload(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newImportTarget, func(t *testing.T, n *importTarget) {
		n.losesReply = true
		n.beforeEnd = n.restartOnce
		if err := n.replace(t.Context(), "b"); err != nil || n.tries["b"] != 2 {
			t.Fatalf("got %v after %d tries, want success after 2", err, n.tries["b"])
		}
		n.wantRooms(t, "b")
	})
}

func TestReplacementReportsAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newImportTarget, func(t *testing.T, n *importTarget) {
		n.beforeEnd = func(string) { n.losesReply = true }
		if err := n.replace(t.Context(), "b"); !errors.Is(err, failure.OutcomeUnknown) || n.tries["b"] != 1 {
			t.Errorf("got %v after %d tries, want OUTCOME_UNKNOWN after 1", err, n.tries["b"])
		}
	})
}
