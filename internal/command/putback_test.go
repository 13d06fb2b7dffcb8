package command

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

func TestImportOfOnlyStates(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	post(t, n, "small", posting{Topic: "good", N: 2, Bytes: 1})
	post(t, n, "large", posting{Topic: "good", N: 3, Bytes: 300_000}) // takes several requests
	if _, err := pursePay.Call(t.Context(), n, "ann", pay{To: "later", Cents: 700}); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "keys")
	command(t, 0, n, "export", file)
	post(t, n, "small", posting{Topic: "bad", N: 1, Keep: 1})
	post(t, n, "large", posting{Deletes: true})

	const refusal = `Purse "ann": its messages, reminders or tasks come from this store`
	wantOutput(t, command(t, 1, n, "import", "--overwrite", file), refusal)
	wantOutput(t, command(t, 1, n, "import", "--dry-run", file), refusal)
	wantOutput(t, command(t, 1, n, "import", "--states-only", file), "use --overwrite")
	wantOutput(t, command(t, 1, n, "import", "--states-only", "--kind", "lock", file), "--states-only never imports keys of the kind lock")
	if said := command(t, 0, n, "import", "--overwrite", "--states-only", file); said != "1 added, 1 replaced, 1 unchanged\n" {
		t.Errorf("got %q", said)
	}
	wantRoom(t, n, "small", roomSummary{Topic: "good", Lines: 2, Seats: 2, Bytes: 2, Last: 2})
	wantRoom(t, n, "large", roomSummary{Topic: "good", Lines: 3, Seats: 3, Bytes: 900_000, Last: 3})
	if status := command(t, 0, n, "cluster", "status"); strings.Contains(status, "paused") {
		t.Error(status)
	}
	wantOutput(t, command(t, 0, n, "import", "--allow-repeats", file), "0 added, 3 unchanged")
}

func TestImportOfOnlyStatesRefusesUnsentEntries(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	const lines = `{"kind":"Room","key":"k","collections":[{"name":"lines","last":1,"needed":1,"entries":[{"key":1,"value":"x"}]}]}
{"quern_export":"end"}`
	wantOutput(t, importLines(t, 1, n, lines, "--states-only"), `the feed "lines" has entries that were waiting for its subscribers`)
}
