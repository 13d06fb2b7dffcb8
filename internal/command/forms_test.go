package command

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// This file tests the forms in which people and other tools write arguments and files.

// eventNode starts a node with the kind Event, and returns a function that runs a command line on it.
// The function returns the exit code, and everything that the command has printed.
func eventNode(t *testing.T) func(line string) (int, string) {
	t.Helper()
	seats := grains.NewTable[int, seat]("Event", "seats")
	hold := grains.OnWrite(grains.Write[seat, int]("Event", "Hold"), func(last *seat, t *grains.Turn, s seat) (int, error) {
		*last = s
		seats.Put(t, s.Row, s)
		return s.Row, nil
	})
	node, err := quern.Open(t.Context(), quern.Config{
		Store: quern.StoreMemory, Shards: 2, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{grains.New("Event", hold).Keeps(seats)},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close(context.WithoutCancel(t.Context())) })
	return func(line string) (int, string) {
		var out bytes.Buffer
		code := Run(t.Context(), append(strings.Fields(line), "--addr", node.GRPCAddr()), &out, &out)
		return code, out.String()
	}
}

func TestFormsOfArguments(t *testing.T) {
	do := eventNode(t)
	for _, test := range []struct {
		line string
		code int
		want string // a regular expression
	}{
		{`grain call Event/Hold rock {"Row":3}`, 0, `^3\n$`},
		{`grain call Event/Hold x/y {"Row":4}`, 0, `^4\n$`},
		{`grain call Event/Hold zero {}`, 0, `^0\n$`},
		{`grain call Event/Hold x/y {"Row":1e3,"Name":"3.0"}`, 0, `^1000\n$`},
		{`grain call Event/Hold rock {"Row":3.5}`, 1, `INVALID_FIELD.*3\.5`},
		{`grain call Event/Hold rock alice`, 1, `INVALID_FIELD.*double quotes`},
		{`grain show Event/rock`, 0, `^{"Row":3,`},
		{`grain show Event/x/y seats --after 4.0`, 0, `^1000\t{"Row":1000,"Name":"3.0"}\n$`},
		{`grain show Event x/y seats --after 1000`, 0, `^$`},
		{`grain show Event zero`, 0, `^{"Row":0,[^:]*:[^:]*$`},
		{`grain show Event rokc`, 0, `nothing is stored for Event/rokc`},
		{`grain show Event rokc seats`, 0, `nothing is stored for Event/rokc`},
		{`grain retry Event/rock 1-1`, 1, `no message "1-1" is waiting at Event/rock`},
		{`grain drop Event/rock 1-1`, 1, `no message "1-1" is waiting at Event/rock`},
		{`grain drop --all Event/`, 2, `must not be empty`},
		{`grain delete Event/rock`, 1, `Event/rock`},
		{`grain list Event/ro --keys-only`, 0, `^rock\n$`},
		{`grain list Event --keys-only --limit 2`, 0, `^rock\nx/y\n$`},
		{`grain list --stuck --limit -1`, 2, `must not be negative`},
		{`grain versions Event`, 0, `seats +1 +1 +4\nstate +1 +1 +3\n$`},
		{`grain versions counter`, 1, `built-in kind`},
		{`cluster read-only yes`, 2, `must be one of`},
		{`cluster read-only on`, 0, `^read-only; run`},
		{`cluster status`, 0, `\d+ shards are read-only`},
		{`top --check`, 1, `(?s)shards read-only.*quern cluster read-only off`},
		{`cluster read-only off --json`, 0, `"read_only":false`},
		{`grain blocks`, 0, `^nothing is blocked`},
		{`grain block Event`, 2, `give KIND KEY, KIND/METHOD`},
		{`grain block Evnet x`, 1, `UNKNOWN_KIND`},
		{`grain block counter x`, 1, `no user-defined kind`},
		{`grain block Event/Nothing`, 1, `UNKNOWN_METHOD`},
		{`grain block Event x`, 0, `run quern grain unblock Event x\n$`},
		{`grain blocks`, 0, `^Event x  since 20`},
		{`grain blocks --json`, 0, `"kind":"Event","key":"x","since":`},
		{`grain unblock Evnet x`, 1, `there is no block Evnet x`},
		{`grain unblock Event x`, 0, `^unblocked`},
		{`grain migrate Evnet`, 1, `UNKNOWN_KIND`},
		{`grain migrate Event --wait`, 0, `state +1 +1 +3\nthe migration has ended`},
		{`grain purge Event/x/y`, 0, `^purged`},
		{`grain versions Event --json`, 0, `"place":"state","version":1,"records":2,`},
		{`store compact --grace 2h`, 2, `must be between`},
		{`store compact`, 0, `has no files`},
		{`counter add a`, 0, `1`},
		{`counter add b`, 0, `1`},
		{`counter list --limit 1`, 0, `^a\t1\n$`},
		{`backup`, 1, `^quern: nothing to back up`},
	} {
		if code, got := do(test.line); code != test.code || !regexp.MustCompile(test.want).MatchString(got) {
			t.Errorf("%s: got exit code %d and %q, want %d and %s", test.line, code, got, test.code, test.want)
		}
	}
}

func TestImportOfRewrittenJSON(t *testing.T) {
	do, path := eventNode(t), filepath.Join(t.TempDir(), "keys.jsonl")
	state := func(key, value string) string { return `{"kind":"Event","key":"` + key + `","state":` + value + `}` }
	entry := func(key, entryKey, value string) string {
		return `{"kind":"Event","key":"` + key + `","collections":[{"name":"seats","key_type":"int","entries":[{"key":` + entryKey + `,"value":` + value + `}]}]}`
	}
	for _, test := range []struct {
		lines string
		code  int
	}{
		{entry("a", "3", `{"Row":3,"Name":"é"}`), 0},
		{entry("a", "3", `{"Name":"\u00e9","Row":3}`), 0},
		{entry("a", "3.0", `{"Name":"é","Row":30e-1}`), 0},
		{entry("a", "3", `{"Name":"é","Row":4}`), 1},
		{entry("b", "1E+3", `{"Row":2.0e3}`), 0},
		{state("c", `{"Row":3.0}`), 0},
		{state("d", `{"Row":1,"Name":"x"}`) + state("d", `{"Name":"x","Row":1}`), 0},
		{state("e", `{"Row":1,"Gone":{"a":1,"b":2}}`), 0},
		{state("e", `{"Gone":{"b":2,"a":1},"Row":1}`), 0},
		{state("f", `{"Row":3.0000000000000001}`), 1},
		{state("f", `{"Row":1.2345678901234568e18}`), 1},
		{`{"kind":"counter","key":"g","value":3.0000000000000001}`, 1},
		{`{"kind":"counter","key":"h","value":1,"expires_at":9.1e12}`, 0},
	} {
		if err := os.WriteFile(path, []byte(`{"quern_export":2}`+test.lines+`{"quern_export":"end"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		if code, got := do("import " + path); code != test.code {
			t.Errorf("%s: got exit code %d, want %d: %s", test.lines, code, test.code, got)
		}
	}
	// The stored values are plain integers.
	if _, got := do("export"); !strings.Contains(got, `{"key":1000,"value":{"Row":2000}`) || !strings.Contains(got, `"state":{"Row":3,`) {
		t.Errorf("the export is\n%s", got)
	}
}
