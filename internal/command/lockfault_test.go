//go:build system

package command

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/freeport"
)

// A faultyLink is a proxy that forwards connections to a node until the test cuts the wire. The
// connections then stay open, but no data passes.
type faultyLink struct {
	listener net.Listener
	cut      chan struct{}
	closed   chan struct{}
	running  sync.WaitGroup
	refuses  atomic.Bool // whether it closes new connections
	stop     func()      // closes the listener and the connections
}

func newFaultyLink(t *testing.T, to string) *faultyLink {
	t.Helper()
	var lc net.ListenConfig
	l, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &faultyLink{listener: l, cut: make(chan struct{}), closed: make(chan struct{})}
	w.running.Go(func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			w.running.Go(func() { w.serve(near, to) })
		}
	})
	w.stop = sync.OnceFunc(func() {
		close(w.closed)
		_ = l.Close()
		w.running.Wait()
	})
	t.Cleanup(w.stop)
	return w
}

func (w *faultyLink) serve(near net.Conn, to string) {
	defer near.Close()
	if w.refuses.Load() {
		return
	}
	far, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer far.Close()
	w.running.Go(func() { w.carry(near, far) })
	w.running.Go(func() { w.carry(far, near) })
	<-w.closed
}

func (w *faultyLink) carry(from io.Reader, to io.Writer) {
	buffer := make([]byte, 4096)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		select {
		case <-w.cut: // discard the data
		default:
			if _, err := to.Write(buffer[:n]); err != nil {
				return
			}
		}
	}
}

// stamped returns the last timestamp that a child process wrote to a file.
func stamped(t *testing.T, file string) time.Time {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return time.Unix(0, n)
}

// The network between "lock run" and the node stops passing data. The program and its child ignore
// SIGTERM and keep writing timestamps. The last timestamps of both processes must be earlier than
// the time at which another owner acquires the lock. All times come from the same clock.
func TestLockRunCutOff(t *testing.T) { // not parallel, because the lease is short
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	w := newFaultyLink(t, node.GRPC)
	files := []string{filepath.Join(t.TempDir(), "program"), filepath.Join(t.TempDir(), "child")}
	u := lockRun(t, w.listener.Addr().String(), "stamp", "--ttl 5s --grace 1s")
	u.Args = append(u.Args, files...)
	u.begin(t)
	close(w.cut)
	lease, err := lockAt(t, node.GRPC).Acquire(t.Context(), quern.LockOptions{TTL: time.Minute})
	taken := time.Now()
	if err != nil {
		t.Fatal(err)
	}
	u.exit(t, exitNotLocked)
	for _, file := range files {
		last := stamped(t, file)
		t.Logf("%s: %v before the lock was another's", filepath.Base(file), taken.Sub(last))
		if !last.Before(taken) {
			t.Errorf("%s: ran on for %v", filepath.Base(file), last.Sub(taken))
		}
	}
	if lines := strings.Split(strings.TrimSpace(u.stderr.String()), "\n"); !strings.HasPrefix(lines[len(lines)-1], "quern: the lock was lost: ") {
		t.Errorf("stderr: %s", &u.stderr)
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// If "lock run" is killed with SIGKILL, the program dies too, and the lock stays held for at most
// one lease.
func TestLockRunKilled(t *testing.T) { // not parallel, because the lease is short
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	const ttl = 2 * time.Second
	file := filepath.Join(t.TempDir(), "program")
	u := lockRun(t, node.GRPC, "stamp", "--ttl "+ttl.String())
	u.Args = append(u.Args, file)
	u.begin(t)
	if err := u.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	u.exit(t, -1) // also waits for the program to close stdout
	if remaining := infoOf(t, lockAt(t, node.GRPC)).Holders; len(remaining) > 0 && remaining[0].TTL > ttl {
		t.Errorf("the lock stays taken for %v", remaining[0].TTL)
	}
	if g, err := lockAt(t, node.GRPC).Grant(t.Context(), quern.LockOptions{TTL: time.Minute}); err != nil || !g.Held {
		t.Fatal(g, err)
	}
}

// awaitRenewal waits until the only holder of a lock, which must have the given token, renews its lease.
func awaitRenewal(t *testing.T, l quern.Lock, token uint64) {
	t.Helper()
	var remaining time.Duration
	awaitLock(t, l, func(i handles.LockInfo) bool {
		if i.Holds != 1 || i.Holders[0].Token != token {
			t.Fatalf("%+v", i)
		}
		renewed := remaining != 0 && i.Holders[0].TTL > remaining
		remaining = i.Holders[0].TTL
		return renewed
	})
}

// The node is killed and restarts within the lease, so the program keeps running.
func TestLockRunOutlivesTheNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, node := lockNode(t, "embedded", dir, freeport.Addr(t))
	u := lockRun(t, node.GRPC, "stdin", "--ttl 30s")
	stdin, err := u.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	u.begin(t)
	before := infoOf(t, lockAt(t, node.GRPC)).Holders[0]
	first.Kill()
	lockNode(t, "embedded", dir, node.GRPC)
	l := lockAt(t, node.GRPC)
	awaitRenewal(t, l, before.Token)
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	u.exit(t, 0)
	if !free(infoOf(t, l)) {
		t.Error("the lock was not given back")
	}
}

// An operator force-releases the lock. The program receives SIGTERM and then SIGKILL.
func TestLockRunForcedOut(t *testing.T) { // not parallel, because the lease is short
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	for _, role := range []string{"signals", "stamp"} {
		u := lockRun(t, node.GRPC, role, "--ttl 3s --exit-codes")
		if role == "stamp" {
			u.Args = append(u.Args, filepath.Join(t.TempDir(), "program"))
		}
		u.begin(t)
		if n, err := lockAt(t, node.GRPC).ForceRelease(t.Context(), "a test"); n != 1 || err != nil {
			t.Fatal(n, err)
		}
		if role == "signals" {
			u.line(t, "terminated")
		}
		u.exit(t, lockLost.code)
		if !strings.Contains(u.stderr.String(), "NOT_HOLDER") {
			t.Errorf("%s: stderr: %s", role, &u.stderr)
		}
	}
}

// The lock is revoked, but "lock run" notices the revocation only after the program has exited.
// Another owner may have run at the same time, so "lock run" must fail even though the program
// succeeded.
func TestLockRunForcedOutUnnoticed(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	u := lockRun(t, node.GRPC, "stdin", "--ttl 1h")
	stdin, err := u.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	u.begin(t)
	if n, err := lockAt(t, node.GRPC).ForceRelease(t.Context(), "a test"); n != 1 || err != nil {
		t.Fatal(n, err)
	}
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	u.exit(t, exitNotLocked)
}

// "lock run" skips a dead address, and takes the lock through the second one. When that address dies too,
// it renews and releases the lock through the third.
func TestLockRunFailsOver(t *testing.T) {
	t.Parallel()
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	link := newFaultyLink(t, node.GRPC)
	third := newFaultyLink(t, node.GRPC)
	third.refuses.Store(true)
	u := lockRun(t, freeport.Addr(t)+","+link.listener.Addr().String()+","+third.listener.Addr().String(), "stdin", "--ttl 30s")
	stdin, err := u.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	u.begin(t)
	l := lockAt(t, node.GRPC)
	token := infoOf(t, l).Holders[0].Token
	third.refuses.Store(false)
	link.stop()
	awaitRenewal(t, l, token)
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	u.exit(t, 0)
	if !free(infoOf(t, l)) {
		t.Error("the lock was not given back")
	}
}

// A "lock acquire" command that is waiting for the lock survives a restart of the node.
func TestLockAcquireOutlivesTheNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, node := lockNode(t, "embedded", dir, freeport.Addr(t))
	held, err := lockAt(t, node.GRPC).Grant(t.Context(), quern.LockOptions{Owner: "x", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	p := program(t, "lock", "acquire", "k", "--owner", "y", "--wait", "5m", "--addr", node.GRPC)
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	waits := func(i handles.LockInfo) bool { return i.Waiters == 1 }
	awaitLock(t, lockAt(t, node.GRPC), waits)
	first.Kill()
	lockNode(t, "embedded", dir, node.GRPC)
	l := lockAt(t, node.GRPC)
	awaitLock(t, l, waits)
	if err := l.Release(t.Context(), held.Token); err != nil {
		t.Fatal(err)
	}
	if code := p.end(t); code != 0 {
		t.Fatalf("exit code %d: %s", code, &p.stderr)
	}
	if h := infoOf(t, l).Holders; len(h) != 1 || h[0].Owner != "y" || strconv.FormatUint(h[0].Token, 10)+"\n" != p.stdout.String() {
		t.Errorf("%+v, printed %s", h, &p.stdout)
	}
}
