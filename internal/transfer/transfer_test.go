package transfer

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// paged is a source that returns the given pages.
type paged struct {
	pages []*quernv1.TransferServiceExportResponse
}

func (p *paged) ExportKeys(context.Context, *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	page := p.pages[0]
	p.pages = p.pages[1:]
	return page, nil
}

// TestExportWarnsIfMessagesMoved checks when an export warns about messages. The export starts at
// time 1000 and ends at time 2000 on the node's clock.
func TestExportWarnsIfMessagesMoved(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		sent, next    int64
		paused, warns bool
	}{
		"a later reminder":            {sent: 500, next: 2001},
		"a refused message":           {sent: 500},
		"due, but paused":             {sent: 500, next: 600, paused: true},
		"sent while paused":           {sent: 1050, next: 1050, paused: true, warns: true},
		"on its way":                  {sent: 500, next: 500, warns: true},
		"due during a later page":     {sent: 500, next: 1500, warns: true},
		"a reminder that was renewed": {sent: 1050, next: 9000, warns: true},
	} {
		key := &quernv1.KeyRecord{Key: "k", Messages: []*storev1.MessageRecord{{SentAtMs: test.sent, NextAtMs: test.next}}}
		c := &paged{pages: []*quernv1.TransferServiceExportResponse{
			{Kind: "Purse", Keys: []*quernv1.KeyRecord{key}, Delivering: !test.paused, BeganAtMs: 1000, EndedAtMs: 1100, Next: "counter/"},
			{Kind: "counter", BeganAtMs: 1900, EndedAtMs: 2000},
		}}
		got, err := Export(t.Context(), c, io.Discard, Filter{}, nil)
		if err != nil || got.MessagesMoved != test.warns {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func TestExportStopsIfTheStoreChanges(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		id, storeCopy string
		fails         bool
	}{
		"the same store":   {"a", "1", false},
		"a restored store": {"a", "2", true},
		"another store":    {"b", "1", true},
	} {
		c := &paged{pages: []*quernv1.TransferServiceExportResponse{
			{StoreId: []byte("a"), StoreCopy: "1", Next: "lock/"},
			{StoreId: []byte("a"), Next: "map/"}, // the name of the copy is optional
			{StoreId: []byte(test.id), StoreCopy: test.storeCopy},
		}}
		_, err := Export(t.Context(), c, io.Discard, Filter{}, nil)
		if (err != nil) != test.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestImportShowsProgressWithinAKey(t *testing.T) {
	t.Parallel()
	in, err := os.CreateTemp(t.TempDir(), "keys")
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	fmt.Fprint(in, `{"quern_export":2} {"kind":"Room","key":"k","more":true} {"kind":"Room","key":"k","part":1} {"quern_export":"end"}`)
	var shown string
	i := Importer{File: in, Progress: func(_ string, _, _ int64, unit string) { shown = unit }}
	err = i.each(t.Context(), "compared", skipPiece, func(string, int, *quernv1.KeyRecord) error {
		if shown != "B" {
			t.Errorf("before the end of the key, the progress has the unit %q, want bytes", shown)
		}
		return nil
	})
	if err != nil || i.read != 1 {
		t.Errorf("read %d keys, %v; want 1 key", i.read, err)
	}
}

// denying is a cluster with four shards in which the importing user has no rights beyond its own keys.
type denying struct{ Target }

func (denying) Shards() uint32 { return 4 }

func (denying) Invoke(context.Context, *handles.Operation) error {
	return failure.New(failure.Denied, "write lock 0")
}

func TestImportWarnsOfEpochsThatItCannotRaise(t *testing.T) {
	t.Parallel()
	var warned string
	i := Importer{Target: denying{}, Warn: func(message string) { warned = message }}
	i.head.Epoch = 7
	if err := i.raiseEpochs(t.Context()); err != nil || !strings.Contains(warned, "4 of 4 shards") {
		t.Errorf("got %v, with the warning %q", err, warned)
	}
}

// A node leaves out such a guard, so the key would accept the writes of a former holder of the lock.
func TestImportRefusesIncompleteGuards(t *testing.T) {
	t.Parallel()
	for _, guard := range []*storev1.GuardMark{{Lock: "job"}, {Token: 7}, {Lock: "job", Token: 7, UsedAtMs: -1}} {
		if err := checkRest(&quernv1.KeyRecord{Guards: []*storev1.GuardMark{guard}}); err == nil {
			t.Errorf("the guard {%v} was accepted", guard)
		}
	}
}
