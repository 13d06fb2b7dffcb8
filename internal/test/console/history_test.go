//go:build long

package console

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

func TestHistoryPage(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	dir := t.TempDir()
	n := openNodes(t, quern.Config{Shards: 8, BackupDir: dir, BackupContinuous: true})[0]
	poll.Within(t, patience, "a backup", func() bool { // the node may be writing its first one
		_, err := n.Backup(t.Context(), dir)
		return err == nil
	})
	for i := range 3 {
		_, err := n.Map(odd).Put(t.Context(), fmt.Appendf(nil, "<b>%d</b>", i), handles.PutOptions{})
		must(t, err)
	}

	b.Open("http://" + n.HTTPAddr())
	b.openKey("map", odd)
	b.Shows("main", "History")
	b.Use("History")
	b.Shows("#history tbody", `(?s)^\S+ \S+ UTC\s.*<b>2</b>.*<b>1</b>.*<b>0</b>.*at the start\s+Put back\s+None`)
	b.Run(`() => document.querySelector("summary").click()`)
	b.Shows("#history", `--to \S+\.\d{3}Z`)
	b.audit("history")
	b.Use("Last day")
	b.Shows("main", `4 states on this page`)

	b.Refusals = true
	b.Open("http://" + openNodes(t, quern.Config{Shards: 8})[0].HTTPAddr())
	b.openKey("map", odd)
	b.lacks("History")
	b.Run(`() => { location.hash = "#/history?kind=map&key=k"; }`)
	b.Shows("main .bad", `keeps no history`)
}
