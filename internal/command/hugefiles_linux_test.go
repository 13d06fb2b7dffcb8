//go:build system

package command

import (
	"bytes"
	"compress/gzip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

// gzipped returns a gzip file whose contents are the three given strings, in order. The middle
// string is repeated up to the given number of MiB.
func gzipped(t *testing.T, head, filler string, mebibytes int, tail string) string {
	t.Helper()
	member := func(text string) string {
		var out bytes.Buffer
		z := gzip.NewWriter(&out)
		_, _ = z.Write([]byte(text)) // writing to memory cannot fail
		_ = z.Close()
		return out.String()
	}
	return writeFile(t, "file", member(head)+strings.Repeat(member(strings.Repeat(filler, 1<<20/len(filler))), mebibytes)+member(tail))
}

// TestHugeFilesAreRefused runs each command in a process that cannot allocate more than 512 MiB.
func TestHugeFilesAreRefused(t *testing.T) {
	dir := t.TempDir()
	huge := filepath.Join(dir, "ca.crt")
	if err := os.WriteFile(huge, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(huge, 4<<30); err != nil { // a sparse file
		t.Fatal(err)
	}
	addr := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 1}).GRPCAddr()
	script := `ulimit -d 524288 && exec "$@"`
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		script = `exec "$@"` // no ulimit, because the race detector maps more than 512 MiB
	}
	const serve = "serve --store memory --listen 127.0.0.1:0 --http 127.0.0.1:0 "
	const member = serve + "--consul 127.0.0.1:1 --cluster c"
	const head = `{"quern_export":1}` + "\n" + `{"kind":"map","key":"k",`
	for _, test := range []struct{ args, variable, says string }{
		{"counter get k --token-file " + huge, "", "limit 4 MiB"},
		{"counter get k --token-file /dev/zero", "", "limit 4 MiB"},
		{"counter get k --tls-ca " + huge, "", "limit 4 MiB"},
		{"access check " + huge, "", "limit 4 MiB"},
		{"cert node " + dir, "", "limit 4 MiB"},
		{serve + "--config " + huge, "", "limit 4 MiB"},
		{serve + "--access " + huge, "", "limit 4 MiB"},
		{member, "CONSUL_HTTP_TOKEN_FILE=" + huge, "limit 4 MiB"},
		{member, "CONSUL_CACERT=" + huge, "limit 4 MiB"},
		{"import " + gzipped(t, head+`"text":"`, "x", 400, `"}`), "", "line 2: the line is too long: limit 64 MiB"},
		{"import " + gzipped(t, head+`"guards":[`, "{},", 30, `{}]}`), "", "line 2: guards: too many elements"},
	} {
		capped := exec.CommandContext(t.Context(), "sh", append([]string{"-c", script, "sh", os.Args[0]}, strings.Fields(test.args)...)...)
		capped.Env = append(os.Environ(), asProgram+"=1", "QUERN_ADDR="+addr, test.variable)
		if said, err := capped.CombinedOutput(); err == nil || !strings.Contains(string(said), test.says) {
			t.Errorf("%s %s: %v, %.200s", test.variable, test.args, err, said)
		}
	}
}
