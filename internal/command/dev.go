package command

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/command/job"
)

type devCommand struct {
	Package string   `default:"." placeholder:"PATH" help:"The main package of the program."`
	Flags   []string `arg:"" optional:"" forwarded:"" help:"Flags for the program, after --."`
}

const (
	// devPoll is the interval at which the sources are checked.
	devPoll = 250 * time.Millisecond
	// devPatience is how long the program gets to stop. A kill loses nothing that was acknowledged.
	devPatience = 3 * time.Second
)

// Run keeps the latest version of the program running. If a version does not compile, the previous one
// keeps running.
func (k *devCommand) Run(ctx context.Context, a *app) error {
	if _, err := exec.LookPath("go"); err != nil {
		return fmt.Errorf("this command needs Go: %w", err)
	}
	dir, err := os.MkdirTemp("", "quern-dev-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer job.OnStop(cancel, func() {})()
	var running *devProcess
	defer func() { running.stop() }()
	fmt.Fprintln(a.stderr, "quern dev: building; the first build can take a few minutes")
	var files *sources
	for {
		switch listed, err := listSources(ctx, k.Package); {
		case err == nil:
			files = listed
		case ctx.Err() != nil:
			return nil
		case files == nil: // later, an error such as a typo in go.mod leaves the earlier list
			return err
		}
		before := files.fingerprint() // before the build, so that a change during it is noticed
		binary := filepath.Join(dir, "program")
		switch version, err := k.build(ctx, a, files, binary); {
		case ctx.Err() != nil:
		case err != nil:
			fmt.Fprintln(a.stderr, "quern dev: the build has failed; waiting for a change")
		case running == nil || running.version != version || running.hasExited():
			running.stop()
			if running, err = k.start(a, binary, version); err != nil {
				return err
			}
		}
		if !awaitChange(ctx, files, before) {
			return nil
		}
		fmt.Fprintln(a.stderr, "quern dev: the sources have changed; building")
	}
}

// awaitChange returns false if ctx ends first.
func awaitChange(ctx context.Context, files *sources, before string) bool {
	poll := time.NewTicker(devPoll)
	defer poll.Stop()
	for ctx.Err() == nil && files.fingerprint() == before {
		select {
		case <-poll.C:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// build updates the generated code, builds the program, and returns the hash of the binary.
func (k *devCommand) build(ctx context.Context, a *app, files *sources, binary string) (version [sha256.Size]byte, err error) {
	if err := files.generate(a.stderr); err != nil {
		fmt.Fprintln(a.stderr, err)
		return version, err
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-o", binary, "--", k.Package)
	cmd.Stderr = a.stderr
	if err := cmd.Run(); err != nil {
		return version, err
	}
	content, err := os.ReadFile(binary)
	return sha256.Sum256(content), err
}

// devProcess is a started version of the program.
type devProcess struct {
	version [sha256.Size]byte
	process *os.Process
	exited  chan struct{}
}

func (k *devCommand) start(a *app, binary string, version [sha256.Size]byte) (*devProcess, error) {
	cmd := exec.Command(binary, k.Flags...) //nolint:noctx // the user's own program, which stop ends
	cmd.Stdout, cmd.Stderr = a.out.Writer, a.stderr
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &devProcess{version: version, process: cmd.Process, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		if err := cmd.Wait(); err != nil {
			fmt.Fprintf(a.stderr, "quern dev: the program has ended: %v\n", err)
		}
	}()
	return p, nil
}

func (p *devProcess) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// stop ends the process, and waits for it. p may be nil.
func (p *devProcess) stop() {
	if p == nil {
		return
	}
	_ = p.process.Signal(syscall.SIGTERM) // fails if the process has exited
	kill := time.AfterFunc(devPatience, func() { _ = p.process.Kill() })
	defer kill.Stop()
	<-p.exited
}
