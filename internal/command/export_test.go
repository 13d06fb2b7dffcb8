package command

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

// changing is a connection to a node whose only grain changes and sends a message during an export.
type changing struct{ connection }

func (changing) ExportKeys(context.Context, *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	key := &quernv1.KeyRecord{Key: "k", Changed: true, Messages: []*storev1.MessageRecord{{SentAtMs: 2}}}
	return &quernv1.TransferServiceExportResponse{Kind: "Purse", Keys: []*quernv1.KeyRecord{key}, BeganAtMs: 1, EndedAtMs: 3}, nil
}

func TestExportOfABusyNodeWarns(t *testing.T) {
	var said strings.Builder
	if _, err := new(exportCommand).write(t.Context(), &app{stderr: &said}, changing{}, io.Discard); err != nil {
		t.Fatal(err)
	}
	wantOutput(t, said.String(), `1 of 1 keys, such as Purse "k", kept changing`)
	wantOutput(t, said.String(), "quern grain pause")
}
