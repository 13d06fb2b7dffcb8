//go:build long

package long

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/serve"
)

const (
	// archiveEnv makes the test binary run a node with the kind Archive.
	archiveEnv = "LONG_TEST_ARCHIVE"
	// An archive has this many entries in its table, and as many in its feed.
	archiveEntries = 500_000
	// Each value is a string of 256 bytes, so the values alone take 244 MiB. No process may reach
	// maxPeakMiB of resident memory.
	valueBytes = 256
	maxPeakMiB = 224
)

type archive struct{ Filled int }

var (
	archiveTable = grains.NewTable[int, string]("Archive", "table")
	archiveFeed  = grains.NewFeed[string]("Archive", "feed")
	archiveFill  = grains.Write[int, int]("Archive", "Fill")
)

func archiveValue(n int) string {
	return strings.Repeat(fmt.Sprintf("%07d.", n), valueBytes/8)
}

// serveArchives runs a node with the kind Archive, whose method Fill adds a number of entries to
// both the table and the feed.
func serveArchives() {
	serve.Main(grains.New("Archive", grains.OnWrite(archiveFill, func(a *archive, t *grains.Turn, n int) (int, error) {
		for range n {
			a.Filled++
			archiveTable.Put(t, a.Filled, archiveValue(a.Filled))
			archiveFeed.Append(t, archiveValue(a.Filled))
		}
		return a.Filled, nil
	})).Keeps(archiveTable, archiveFeed))
}

// TestTransferOfAMillionEntries exports one grain with a million entries, imports the grain into a
// second node, and restores a backup of that node as a third node. The first and the third node
// must then have the same entries. No node or command may have held the whole grain in memory.
func TestTransferOfAMillionEntries(t *testing.T) {
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	run := func(out io.Writer, args ...string) {
		t.Helper()
		runWithinPeak(t, binary, out, args...)
	}
	entriesOf := func(n nodeproc.Node) string {
		t.Helper()
		var list strings.Builder
		run(&list, "grain", "list", "Archive", "--addr", n.GRPC)
		for _, want := range []string{"a\t{\"Filled\":500000}\t", "table=500000", "feed=500000"} {
			if !strings.Contains(list.String(), want) {
				t.Errorf("grain list printed %q, want %q", &list, want)
			}
		}
		shown, err := os.Create(filepath.Join(t.TempDir(), "shown"))
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(shown.Name())
		defer shown.Close()
		run(shown, "grain", "show", "Archive", "a", "table", "--addr", n.GRPC)
		run(shown, "grain", "show", "Archive", "a", "feed", "--addr", n.GRPC)
		return checkArchive(t, shown)
	}
	file, backups, restored := filepath.Join(t.TempDir(), "export"), t.TempDir(), t.TempDir()

	first, stop := serveArchiveNode(t, "the exporting node", t.TempDir())
	fillArchive(t, first.GRPC)
	run(io.Discard, "export", file, "--addr", first.GRPC)
	want := entriesOf(first)
	stop()

	second, stop := serveArchiveNode(t, "the importing node", t.TempDir(), "--shards", "16", "--backup-dir", backups, "--backup-every", "0")
	run(io.Discard, "import", file, "--addr", second.GRPC)
	run(io.Discard, "backup", "--addr", second.GRPC)
	stop()

	run(io.Discard, "restore", backups, "--data", restored)
	third, stop := serveArchiveNode(t, "the restored node", restored)
	if entriesOf(third) != want {
		t.Error("the entries of the restored node differ from the exported entries")
	}
	stop()
}

// serveArchiveNode starts a node with little memory. The returned function checks the node's peak
// memory, and then kills the node.
func serveArchiveNode(t *testing.T, name, data string, args ...string) (n nodeproc.Node, stop func()) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], append(args, "--data", data, "--memory-budget", "8MiB", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")...)
	cmd.Env = append(os.Environ(), archiveEnv+"=1", "GOMEMLIMIT=160MiB")
	p, err := nodeproc.Run(cmd, data)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	if n, err = p.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return n, func() {
		peak := peakMiB(p.PID())
		if peak == 0 {
			t.Errorf("cannot read the peak memory of %s: %s", name, p.Stderr())
		}
		checkPeak(t, name, peak)
		p.Kill()
	}
}

func fillArchive(t *testing.T, addr string) {
	t.Helper()
	c, err := client.Dial(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for filled := 0; filled < archiveEntries; {
		if filled, err = archiveFill.Call(t.Context(), c, "a", 400); err != nil {
			t.Fatal(err)
		}
	}
}

// checkArchive checks the output of "quern grain show", which lists the keys and values of the
// table and then those of the feed. It returns a hash of the output, which also covers the times
// of the feed's entries.
func checkArchive(t *testing.T, shown *os.File) string {
	t.Helper()
	if _, err := shown.Seek(0, io.SeekStart); err != nil {
		t.Fatal(err)
	}
	hash, count := sha256.New(), 0
	lines := bufio.NewScanner(io.TeeReader(shown, hash))
	for ; lines.Scan(); count++ {
		n, line := count%archiveEntries+1, lines.Text()
		if !strings.HasPrefix(line, strconv.Itoa(n)+"\t") || !strings.HasSuffix(line, "\t\""+archiveValue(n)+`"`) {
			t.Fatalf("line %d is %q, want entry %d", count+1, line, n)
		}
	}
	if count != 2*archiveEntries || lines.Err() != nil {
		t.Fatalf("grain show printed %d entries, %v; want %d", count, lines.Err(), 2*archiveEntries)
	}
	return string(hash.Sum(nil))
}

// runWithinPeak runs a command that must succeed, and checks its peak memory. The peak is polled,
// because the maximum RSS that Linux reports for a child process includes the parent's memory.
func runWithinPeak(t *testing.T, binary string, out io.Writer, args ...string) {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Stdout, cmd.Stderr = out, &stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p, peak := nodeproc.Live(cmd, func() string { return "" }), 0
	_ = p.Until(t.Context(), func() bool { // returns when the command has exited
		peak = max(peak, peakMiB(p.PID()))
		return false
	})
	if code, err := p.Wait(t.Context()); code != 0 || err != nil {
		t.Fatalf("quern %s: exit code %d, %v: %s", strings.Join(args, " "), code, err, &stderr)
	}
	checkPeak(t, "quern "+strings.Join(args, " "), peak)
}

func checkPeak(t *testing.T, name string, peak int) {
	t.Helper()
	t.Logf("%s: peak RSS %d MiB", name, peak)
	if peak >= maxPeakMiB {
		t.Errorf("%s used %d MiB, limit %d MiB", name, peak, maxPeakMiB)
	}
}

// peakMiB returns the highest resident memory of a process so far, or 0 if the process has exited.
func peakMiB(pid int) int {
	status, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	_, _ = fmt.Sscan(rest, &kib)
	return kib >> 10
}
