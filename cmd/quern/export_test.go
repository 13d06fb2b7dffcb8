package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestExportOfAnIdleNodeDoesNotWarn(t *testing.T) {
	n := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 2})
	if _, err := pursePay.Call(t.Context(), n, "a", pay{"later", 10}); err != nil {
		t.Fatal(err)
	}
	if said := command(t, 0, n, "export"); !strings.Contains(said, `"messages"`) || strings.Contains(said, "quern:") {
		t.Error(said)
	}
}

// paged is a connection whose export returns the given pages.
type paged struct {
	connection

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
		var said strings.Builder
		_, err := new(exportCommand).write(t.Context(), &app{stderr: &said}, c, io.Discard)
		if err != nil || strings.Contains(said.String(), "quern grain pause") != test.warns {
			t.Errorf("%s: %v, %q", name, err, &said)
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
			{Next: "map/"}, // from a node of an earlier release
			{StoreId: []byte(test.id), StoreCopy: test.storeCopy},
		}}
		_, err := new(exportCommand).write(t.Context(), &app{stderr: io.Discard}, c, io.Discard)
		if (err != nil) != test.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
