//go:build system

package command

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// under is a "lock run" process. The program that the process runs under the lock is
// the test binary, in one of the roles that asChild selects.
type under struct {
	*process
	out *bufio.Scanner
	far *os.File // the write end of the stdout pipe; nil if package exec created the pipe
}

func lockRun(t *testing.T, addr, role string, flags string, args ...string) *under {
	t.Helper()
	all := append(strings.Fields("lock run k --addr "+addr+" "+flags), "--", os.Args[0])
	p := program(t, append(all, args...)...)
	p.Env = append(p.Env, asChild+"="+role)
	p.Stdout = nil
	pipe, err := p.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	return &under{p, bufio.NewScanner(pipe), nil}
}

func (u *under) begin(t *testing.T) *under {
	t.Helper()
	if err := u.Start(); err != nil {
		t.Fatal(err)
	}
	_ = u.far.Close() // close the write end, if any, so that the reader sees EOF
	u.line(t, "ready")
	return u
}

// line reads one line of stdout and compares it with the expected text.
func (u *under) line(t *testing.T, want string) {
	t.Helper()
	if !u.out.Scan() || u.out.Text() != want {
		t.Fatalf("stdout has %q, want %q; exit code %d, stderr:\n%s", u.out.Text(), want, u.end(t), &u.stderr)
	}
}

// exit waits for EOF on stdout, which all processes under the lock share. It then checks
// the exit code.
func (u *under) exit(t *testing.T, code int) {
	t.Helper()
	for u.out.Scan() {
		t.Errorf("stdout has %q", u.out.Text())
	}
	if got := u.end(t); got != code {
		t.Errorf("exit code %d, want %d; stderr:\n%s", got, code, &u.stderr)
	}
}

func (u *under) signal(t *testing.T, s os.Signal) {
	t.Helper()
	if err := u.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
}

// lockNode starts a node that is killed at the end of the test.
func lockNode(t *testing.T, store, dir, listen string) (*nodeproc.Process, nodeproc.Node) {
	t.Helper()
	return startNodeIn(t, dir, "--store", store, "--shards", "2", "--listen", listen)
}

// lockAt returns a client's handle for the lock that these tests use.
func lockAt(t *testing.T, addr string) quern.Lock {
	t.Helper()
	c, err := client.Dial(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.Lock("k")
}

// awaitLock waits until the state of a lock satisfies the given condition.
func awaitLock(t *testing.T, l quern.Lock, wanted func(handles.LockInfo) bool) {
	t.Helper()
	poll.Within(t, 5*time.Minute, "the lock has the wanted state", func() bool {
		info, err := l.Get(t.Context())
		if err != nil && !errors.Is(err, failure.Unreachable) {
			t.Fatal(err)
		}
		return err == nil && wanted(info)
	})
}

func free(i handles.LockInfo) bool { return i.Holds == 0 && i.Waiters == 0 }

// Each of eight processes appends two lines to a file while it holds the lock: one line when its
// work begins and one when its work ends. The lines of different processes must not interleave,
// and the tokens must increase.
func TestLockRunExcludes(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	file := filepath.Join(t.TempDir(), "log")
	script := `echo begin $QUERN_FENCING_TOKEN >>"$1"; echo end $QUERN_FENCING_TOKEN >>"$1"`
	const processes, rounds = 8, 4
	var all sync.WaitGroup
	for range processes {
		all.Go(func() {
			for range rounds {
				p := program(t, "lock", "run", "k", "--wait", "5m", "--addr", node.GRPC, "--", "sh", "-c", script, "sh", file)
				if err := p.Run(); err != nil {
					t.Errorf("%v: %s%s", err, &p.stdout, &p.stderr)
				}
			}
		})
	}
	all.Wait()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Fields(string(text))
	if len(lines) != processes*rounds*4 {
		t.Fatalf("%d words", len(lines))
	}
	for i, last := 0, ""; i < len(lines); i += 4 {
		if lines[i] != "begin" || lines[i+2] != "end" || lines[i+1] != lines[i+3] || lines[i+1] <= last {
			t.Fatalf("%v after token %s", lines[i:i+4], last)
		}
		last = lines[i+1]
	}
}

// TestLockRunHoldsAtLeast checks that the lock stays held after a short job, so that the job does
// not run again elsewhere.
func TestLockRunHoldsAtLeast(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	for _, tt := range []struct {
		least string
		holds int
	}{{"1ns", 0}, {"1h", 1}} {
		p := program(t, "lock", "run", "k", "--ttl", "5s", "--hold-at-least", tt.least, "--addr", node.GRPC, "--", "sh", "-c", "exit 3")
		if err := p.Run(); err == nil || p.ProcessState.ExitCode() != 3 {
			t.Fatalf("%v: %s", p.ProcessState, &p.stderr)
		}
		info, err := lockAt(t, node.GRPC).Get(t.Context())
		if err != nil || info.Holds != tt.holds || tt.holds > 0 && info.Holders[0].TTL < 50*time.Minute {
			t.Errorf("--hold-at-least %s: %+v, %v", tt.least, info, err)
		}
	}
}

func TestLockRunExitCodes(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	if _, err := lockAt(t, node.GRPC).Grant(t.Context(), quern.LockOptions{Owner: "x", TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	odd := filepath.Join(t.TempDir(), "odd")
	if err := os.WriteFile(odd, []byte("#!/no/such/interpreter\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		args, says string
		code       int
	}{
		{"j -- true", "", 0},
		{"j -- sh -c exit\t3", "", 3},
		{"j -- sh -c kill\t-9\t$$", "", 137},
		{"j -- sh -c test\t$QUERN_FENCING_TOKEN\t-gt\t0", "", 0},
		{"j --shared --permits 3 -- true", "", 0},
		{"k --wait 0s -- true", "CONDITION_FAILED", 125},
		{"k --wait 10ms -- true", "CONDITION_FAILED", 125},
		{"k --wait 10ms --shared -- true", "CONDITION_FAILED", 125},
		{"j --ttl 25h -- true", "INVALID_FIELD", 125},
		{"j --addr 127.0.0.1:1 -- true", "127.0.0.1:1", 125},
		{"k --exit-codes --wait 10ms -- true", "quern: the lock was not acquired in time: CONDITION_FAILED", 124},
		{"j --exit-codes --ttl 25h -- true", "quern: the lock was refused: INVALID_FIELD", 125},
		{"j --exit-codes --addr 127.0.0.1:1 -- true", "quern: no node could serve the request: ", 122},
		{"j --exit-codes -- sh -c exit\t3", "", 3},
		{" -- true", "quern: the lock was refused: INVALID_KEY: the key is empty", 125},
		{"j -- /", "/", 126},
		{"j -- " + os.DevNull, "permission denied", 126},
		{"j -- no-such-program", "no-such-program", 127},
		{"j -- " + odd, "no such file", 127},
		{"j true", "put -- before", 2},
		{"j --", "<cmd>", 2},
		{"j --ttl 0s -- true", "--ttl 0s", 2},
		{"j --ttl 1s --grace 501ms -- true", "--grace 501ms", 2},
		{"j --timeout 0s -- true", "--timeout 0s", 2},
		{"j --hold-at-least 25h -- true", "--hold-at-least 25h", 2},
		{"j --addr nowhere -- true", "nowhere", 2},
	} {
		args := strings.Fields("lock run --addr " + node.GRPC)
		for word := range strings.SplitSeq(tt.args, " ") {
			args = append(args, strings.ReplaceAll(word, "\t", " "))
		}
		p := program(t, args...)
		_ = p.Run() // the exit code is checked below
		if code := p.ProcessState.ExitCode(); code != tt.code || !strings.Contains(p.stderr.String(), tt.says) || (tt.says == "") != (p.stderr.Len() == 0) {
			t.Errorf("%s: exit code %d\n%s%s", tt.args, code, &p.stdout, &p.stderr)
		}
	}
	awaitLock(t, lockAt(t, node.GRPC), func(i handles.LockInfo) bool { return i.Waiters == 0 })
	p := program(t, "lock", "get", "j", "--addr", node.GRPC)
	if err := p.Run(); err != nil || p.stdout.String() != "free\n" {
		t.Errorf("left behind: %v %s%s", err, &p.stdout, &p.stderr)
	}
}

func TestLockRunPassesSignals(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	u := lockRun(t, node.GRPC, "signals", "").begin(t)
	for _, s := range []syscall.Signal{
		syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGUSR1,
		syscall.SIGUSR2, syscall.SIGWINCH, syscall.SIGINT, syscall.SIGQUIT,
	} {
		u.signal(t, s)
		u.line(t, s.String())
	}
	u.exit(t, 7)
	if !free(infoOf(t, lockAt(t, node.GRPC))) {
		t.Error("the lock was not given back")
	}
}

func infoOf(t *testing.T, l quern.Lock) handles.LockInfo {
	t.Helper()
	info, err := l.Get(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// The lock stays held while processes remain in the program's group.
func TestLockRunWaitsForTheGroup(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	u := lockRun(t, node.GRPC, "signals", "")
	u.Args = append(u.Args[:len(u.Args)-1], "sh", "-c", `echo $$; "$0" & exit 5`, os.Args[0])
	if err := u.Start(); err != nil {
		t.Fatal(err)
	}
	var shell int
	for range 2 { // the two lines can arrive in either order
		u.out.Scan()
		_, _ = fmt.Sscan(u.out.Text(), &shell)
	}
	for syscall.Kill(shell, 0) == nil {
		if infoOf(t, lockAt(t, node.GRPC)).Holds != 1 {
			break
		}
	}
	if infoOf(t, lockAt(t, node.GRPC)).Holds != 1 {
		t.Error("the lock was given back too early")
	}
	u.signal(t, syscall.SIGQUIT)
	u.line(t, syscall.SIGQUIT.String())
	u.exit(t, 5)
	if !free(infoOf(t, lockAt(t, node.GRPC))) {
		t.Error("the lock was not given back")
	}
}

// A signal ends the wait for the lock, and leaves no waiter in the queue.
func TestLockRunEndedWhileItWaits(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	l := lockAt(t, node.GRPC)
	held, err := l.Grant(t.Context(), quern.LockOptions{Owner: "x", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	u := lockRun(t, node.GRPC, "signals", "--wait 1h")
	if err := u.Start(); err != nil {
		t.Fatal(err)
	}
	awaitLock(t, l, func(i handles.LockInfo) bool { return i.Waiters == 1 })
	u.signal(t, syscall.SIGTERM)
	_ = u.Process.Signal(syscall.SIGTERM) // a second signal, as when both a terminal and a supervisor send a signal
	u.exit(t, 128+int(syscall.SIGTERM))
	if i := infoOf(t, l); i.Waiters != 0 {
		t.Errorf("%+v", i)
	}
	if err := l.Release(t.Context(), held.Token); err != nil {
		t.Error(err)
	}
}

// A signal also ends the wait for a node that does not respond.
func TestLockRunEndedWhileItConnects(t *testing.T) {
	t.Parallel()
	var lc net.ListenConfig
	silent, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	u := lockRun(t, silent.Addr().String(), "signals", "--timeout 1h")
	if err := u.Start(); err != nil {
		t.Fatal(err)
	}
	c, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	u.signal(t, syscall.SIGTERM)
	u.exit(t, 128+int(syscall.SIGTERM))
}

func TestLockRunPassesBytes(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	p := program(t, "lock", "run", "k", "--addr", node.GRPC, "--", "printf", "%s,%s", notUTF8, "")
	if err := p.Run(); err != nil || p.stdout.String() != notUTF8+"," {
		t.Errorf("%v: %q %s", err, &p.stdout, &p.stderr)
	}
}
