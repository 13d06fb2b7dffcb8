package clusterproc

import (
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// Process is a program that runs on one side of the network and logs to a file. The methods of a
// Process may be called concurrently.
type Process struct {
	*nodeproc.Life

	log string
}

// Start starts a command on a side. The command's stderr is appended to the given log file, and so
// is stdout unless cmd.Stdout is set. On platforms with a parent-death signal, the command is
// killed when this process exits for any reason.
func Start(n Network, side int, cmd *exec.Cmd, log string) (*Process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("clusterproc: %w", err)
	}
	defer out.Close()
	if cmd.Stdout == nil {
		cmd.Stdout = out
	}
	cmd.Stderr = out
	cmd.SysProcAttr = nodeproc.EndWithParent()
	p := &Process{log: log}
	if l, ok := n.(*loopback); ok {
		if p.Life, err = nodeproc.StartTied(cmd, p.lastWords); err != nil {
			return nil, fmt.Errorf("clusterproc: %w", err)
		}
		l.started(side, cmd.Process.Pid)
		return p, nil
	}
	// The process is killed when the thread that started it exits. The thread does not exit early,
	// because a side's thread runs until the network is closed.
	n.Run(side, func() { err = cmd.Start() })
	if err != nil {
		return nil, fmt.Errorf("clusterproc: %w", err)
	}
	p.Life = nodeproc.Live(cmd, p.lastWords)
	return p, nil
}

// LogFile returns the path of the file that the process writes to.
func (p *Process) LogFile() string { return p.log }

// lastWords returns the path and the last line of the log, for errors.
func (p *Process) lastWords() string {
	text := strings.TrimSpace(p.Log())
	return fmt.Sprintf("%s ends with: %s", p.log, text[strings.LastIndexByte(text, '\n')+1:])
}

// Log returns the end of the log file, which may include output from earlier processes.
func (p *Process) Log() string {
	const most = 16 << 10
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-most):])
}
