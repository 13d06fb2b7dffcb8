//go:build system

package command

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
)

// socket makes the stdout of u a socket. Like a terminal, a socket is not a pipe, so "lock
// run" does not assume that it is in a pipeline.
func (u *under) socket(t *testing.T) {
	t.Helper()
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	near, far := os.NewFile(uintptr(ends[0]), "near"), os.NewFile(uintptr(ends[1]), "far")
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	u.Stdout = far
	u.out = bufio.NewScanner(near)
	u.far = far
}

// On a terminal, the program receives each Ctrl-C once, and quern receives no Ctrl-C.
func TestLockRunAtATerminal(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	person, programs := newTerminal(t)
	u := lockRun(t, node.GRPC, "signals", "")
	u.socket(t)
	u.Stdin, u.SysProcAttr = programs, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	u.begin(t)
	for _, key := range []struct {
		press string
		says  syscall.Signal
	}{{"\x03", syscall.SIGINT}, {"\x03", syscall.SIGINT}, {"\x1c", syscall.SIGQUIT}} {
		if _, err := person.WriteString(key.press); err != nil {
			t.Fatal(err)
		}
		u.line(t, key.says.String())
	}
	u.exit(t, 7)
}

// Ctrl-Z stops both the program and quern, so that the shell gets the terminal back. When quern is
// resumed, the program is resumed too.
func TestLockRunIsStoppedByItsTerminal(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	person, programs := newTerminal(t)
	u := lockRun(t, node.GRPC, "jobs", "--ttl 1h")
	u.socket(t)
	// The shell runs the job in a separate process group, and prints the job's state.
	script := `set -m; "$@"; echo stopped $?; read x; fg >&2; echo ended $?`
	u.Path, u.Args = "/bin/bash", append([]string{"bash", "-c", script}, append([]string{"sh"}, u.Args...)...)
	// The shell does job control only if the shell's standard error is a terminal too.
	u.Stdin, u.Stderr = programs, programs
	u.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if _, err := os.Stat(u.Path); err != nil {
		t.Skip(err)
	}
	u.begin(t)
	press := func(keys string) {
		if _, err := person.WriteString(keys); err != nil {
			t.Fatal(err)
		}
	}
	press("\x1a")
	u.line(t, fmt.Sprintf("stopped %d", 128+int(syscall.SIGSTOP)))
	press("\n")
	u.line(t, "continued")
	press("\x03")
	u.line(t, syscall.SIGINT.String())
	press("\x1c")
	u.line(t, syscall.SIGQUIT.String())
	u.line(t, "ended 7")
	u.exit(t, 0)
}

// A stopped program still receives terminating signals.
func TestLockRunEndsAStoppedProgram(t *testing.T) {
	_, node := lockNode(t, "memory", t.TempDir(), "127.0.0.1:0")
	u := lockRun(t, node.GRPC, "", "")
	u.Args = append(u.Args[:len(u.Args)-1], "sh", "-c", "echo $$; kill -STOP $$; echo went on")
	if err := u.Start(); err != nil {
		t.Fatal(err)
	}
	u.out.Scan()
	for stopped := false; !stopped; {
		stat, err := os.ReadFile("/proc/" + u.out.Text() + "/stat")
		if err != nil {
			t.Fatal(err)
		}
		stopped = strings.Contains(string(stat), ") T ")
	}
	u.signal(t, syscall.SIGTERM)
	u.exit(t, 128+int(syscall.SIGTERM))
}
