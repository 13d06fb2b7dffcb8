package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestTransferOfLargeGrains exports and imports grains that are so large that no two fit in one
// request.
func TestTransferOfLargeGrains(t *testing.T) {
	t.Parallel()
	from, to := openPurses(t, quern.Config{Store: quern.StoreMemory}), openPurses(t, quern.Config{Store: quern.StoreMemory})
	for key, size := range map[string]int{"t/a": 400_000, "t/b": 700_000} {
		if _, err := noteWrite.Call(t.Context(), from, key, size); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(t.TempDir(), "keys")
	command(t, 0, from, "export", file)
	command(t, 0, to, "import", file)
	equalKeys(t, keysOf(t, to, "t/"), keysOf(t, from, "t/"))
}

// TestPagesOfAnExport checks that a page holds many keys even if the keys' states are large. It
// also checks that a page holds only keys of the requested kind, because the caller's rights are
// checked only for that kind.
func TestPagesOfAnExport(t *testing.T) {
	t.Parallel()
	n := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 256})
	for i := range 1000 {
		if _, err := n.Map(fmt.Sprint(i)).Put(t.Context(), make([]byte, 33<<10), handles.PutOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	c, err := client.Dial(t.Context(), n.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	page, err := c.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: handles.KindMap})
	if err != nil || len(page.GetKeys()) < 20 {
		t.Errorf("a page of %d keys, %v", len(page.GetKeys()), err)
	}
	page, err = c.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: handles.KindCounter, After: "map/"})
	if !errors.Is(err, failure.InvalidField) {
		t.Errorf("behind the place of another kind: %d keys, %v", len(page.GetKeys()), err)
	}
}
