//go:build linux

package pgproc

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// stopTimeout is how long a graceful shutdown may take before the server is killed.
const stopTimeout = 30 * time.Second

// unprivileged returns the user that runs the server, or nil if this process is not running as
// root.
func unprivileged() (*syscall.Credential, error) {
	if os.Getuid() != 0 {
		return nil, nil
	}
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		if err != nil {
			continue
		}
		gid, err := strconv.ParseUint(u.Gid, 10, 32)
		if err != nil {
			continue
		}
		return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
	}
	return nil, errors.New("pgproc: PostgreSQL cannot run as root, and neither of the users postgres and nobody exists")
}

// Kill simulates a crash by killing all of the server's processes at the same time.
func (s *Server) Kill() error {
	if s.process == nil {
		return nil
	}
	pid := s.process.PID()
	// Freeze the server first, so that it cannot fork after its children have been listed.
	stop(pid)
	children := childrenOf(pid)
	_ = syscall.Kill(pid, syscall.SIGKILL) // fails only if the process has already exited
	for _, child := range children {
		_ = syscall.Kill(child, syscall.SIGKILL) // fails only if the child has already exited
	}
	<-s.process.Exited()
	s.process = nil
	return s.await(children)
}

// await waits for the processes to exit, so that none of them is still attached to the server's
// shared memory when the server restarts.
func (s *Server) await(pids []int) error {
	deadline := time.Now().Add(stopTimeout)
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for _, pid := range pids {
		for alive(pid) {
			if time.Now().After(deadline) {
				return fmt.Errorf("pgproc: server process %d did not exit", pid)
			}
			<-tick.C
		}
	}
	return nil
}

// alive reports whether a process exists and is not a zombie.
func alive(pid int) bool {
	state, _ := status(pid)
	return state != "" && state != "Z" && state != "X"
}

// status returns a process's state and its parent's PID. The state is empty if the process
// does not exist.
func status(pid int) (state string, parent int) {
	text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return "", 0
	}
	// Skip the name, which is in parentheses and may contain any character.
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	if len(fields) < 2 {
		return "", 0
	}
	parent, err = strconv.Atoi(fields[1])
	if err != nil {
		return "", 0
	}
	return fields[0], parent
}

func childrenOf(pid int) []int {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	var children []int
	for _, e := range entries {
		child, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if _, parent := status(child); parent == pid {
			children = append(children, child)
		}
	}
	return children
}

// Stop shuts the server down gracefully, closing any open connections.
func (s *Server) Stop() error {
	if s.process == nil {
		return nil
	}
	if err := s.process.Signal(syscall.SIGINT); err != nil {
		return err
	}
	timer := time.NewTimer(stopTimeout)
	defer timer.Stop()
	select {
	case <-s.process.Exited():
		s.process = nil
		return nil
	case <-timer.C:
		return errors.Join(errors.New("pgproc: the server did not shut down in time and was killed"), s.Kill())
	}
}

// stop sends SIGSTOP to a process and waits for the signal to take effect. Until then, the process
// could still commit or fork.
func stop(pid int) {
	for syscall.Kill(pid, syscall.SIGSTOP) == nil {
		if state, _ := status(pid); state == "" || strings.Contains("TtZX", state) {
			return
		}
		time.Sleep(time.Millisecond) //nolint:forbidigo // there is no event to wait for
	}
}

// Pause freezes all of the server's processes until the returned function is called.
func (s *Server) Pause() (resume func()) {
	pid := s.process.PID()
	stop(pid) // so that the server cannot fork any more children
	all := append([]int{pid}, childrenOf(pid)...)
	for _, child := range all[1:] {
		stop(child)
	}
	return func() {
		for _, pid := range all {
			_ = syscall.Kill(pid, syscall.SIGCONT) // fails only if the process has already exited
		}
	}
}

// Close stops the server and removes its files.
func (s *Server) Close() error {
	err := s.Stop()
	s.forgetMemory()
	return errors.Join(err, os.RemoveAll(s.home))
}

// forgetMemory removes the shared memory segment that a killed server leaves behind. The segment's
// ID is in the server's lock file.
func (s *Server) forgetMemory() {
	text, err := os.ReadFile(filepath.Join(s.data(), "postmaster.pid"))
	lines := strings.Split(string(text), "\n")
	if err != nil || len(lines) < 7 {
		return
	}
	fields := strings.Fields(lines[6])
	if len(fields) != 2 {
		return
	}
	if id, err := strconv.Atoi(fields[1]); err == nil {
		_, _ = unix.SysvShmCtl(id, unix.IPC_RMID, nil) // fails if the segment has already been removed
	}
}

// CPU returns the CPU time that the server's processes have used, including processes that have
// exited. The resolution is one clock tick, which is 10 ms.
func (s *Server) CPU() time.Duration {
	if s.process == nil {
		return 0
	}
	pid := s.process.PID()
	ticks := cpuTicks(pid, true)
	for _, child := range childrenOf(pid) {
		ticks += cpuTicks(child, false)
	}
	const ticksPerSecond = 100 // USER_HZ on every Linux that Go runs on
	return time.Duration(ticks) * time.Second / ticksPerSecond
}

// cpuTicks returns a process's CPU time in clock ticks. If children is true, the result includes
// the time of child processes that have exited.
func cpuTicks(pid int, children bool) int64 {
	text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	// The fields utime, stime, cutime and cstime have the indexes 11 to 14, counting the process
	// state as field 0.
	const first, own, all = 11, 13, 15
	last := own
	if children {
		last = all
	}
	if len(fields) < all {
		return 0
	}
	var sum int64
	for _, field := range fields[first:last] {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0
		}
		sum += n
	}
	return sum
}
