package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// replyTimeout ends a process that hangs, which it cannot notice itself.
const replyTimeout = 3 * time.Minute

// build is the node and the callers of one binary.
type build struct {
	dir           string
	node, callers *process
	dumps         int // the number of files that callgrind has written
}

func startBuild(ctx context.Context, binary string) (_ *build, err error) {
	b := new(build)
	defer func() {
		if err != nil {
			b.stop()
		}
	}()
	b.dir, err = os.MkdirTemp("/dev/shm", "quern-ratchet-") // a disk's speed would decide how many calls share a commit
	if err != nil {
		return nil, err
	}
	b.node, err = startProcess(ctx, "the node of "+binary,
		"valgrind", "--quiet", "--tool=callgrind", "--vgdb=no", "--fair-sched=yes", "--separate-recs=1",
		"--compress-strings=no", "--compress-pos=no",
		"--zero-before=main.zero", "--dump-before=main.dump", "--callgrind-out-file="+filepath.Join(b.dir, "dump"),
		binary, "-node", filepath.Join(b.dir, "data"))
	if err != nil {
		return nil, err
	}
	addresses, err := b.node.ask(askAddresses)
	if err != nil {
		return nil, err
	}
	b.callers, err = startProcess(ctx, "the callers of "+binary, binary, "-callers", addresses)
	if err != nil {
		return nil, err
	}
	return b, nil
}

func (b *build) stop() {
	b.callers.stop()
	b.node.stop()
	_ = os.RemoveAll(b.dir) // the verdict does not depend on it
}

// round implements roundFunc.
func (b *build) round(l load) (profile, error) {
	caller := b.callers
	if strings.HasPrefix(l.name, embedded) {
		caller = b.node
	}
	if _, err := b.node.ask(askZero); err != nil {
		return nil, err
	}
	if _, err := caller.ask(l.name); err != nil {
		return nil, err
	}
	if _, err := b.node.ask(askDump); err != nil {
		return nil, err
	}
	b.dumps++
	path := filepath.Join(b.dir, fmt.Sprint("dump.", b.dumps))
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil {
		return nil, err
	}
	return parseProfile(string(text))
}

// process is a child that answers each line of its input with one line; see [doors.answer].
type process struct {
	name string
	cmd  *exec.Cmd
	in   io.Writer
	out  *bufio.Scanner
}

func startProcess(ctx context.Context, name, program string, args ...string) (*process, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	// Valgrind cannot follow the signals with which Go preempts goroutines.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=off", "GODEBUG=asyncpreemptoff=1")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	return &process{name: name, cmd: cmd, in: in, out: bufio.NewScanner(out)}, nil
}

func (p *process) ask(line string) (string, error) {
	timeout := time.AfterFunc(replyTimeout, p.kill)
	fmt.Fprintln(p.in, line)
	answered := p.out.Scan()
	if !timeout.Stop() {
		return "", fmt.Errorf("no answer from %s in %v; a call that waits for a timer never ends, because the clock is stopped", p.name, replyTimeout)
	}
	if !answered {
		return "", fmt.Errorf("%s exited", p.name)
	}
	return p.out.Text(), nil
}

func (p *process) kill() { _ = p.cmd.Process.Kill() } // fails only if the process has ended

// stop does nothing if p is nil.
func (p *process) stop() {
	if p != nil {
		p.kill()
		_ = p.cmd.Wait() // reports the kill
	}
}
