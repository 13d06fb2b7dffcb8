package command

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/job"
)

type devCommand struct {
	Package string   `default:"." placeholder:"PATH" help:"The main package of the program."`
	Flags   []string `arg:"" optional:"" help:"Flags for the program, after --."`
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
	for {
		files, err := k.sources(ctx)
		if files == nil && running == nil && ctx.Err() == nil {
			return err
		}
		before := fingerprint(files) // before the build, so that a change during it is noticed
		binary := filepath.Join(dir, "program")
		switch version, err := k.build(ctx, a, binary); {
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

// sources lists the files and directories from which the program is built, except those of downloaded modules.
func (k *devCommand) sources(ctx context.Context) ([]string, error) {
	const format = `{{$dir := .Dir}}{{with .Module}}{{if or .Main (and .Replace (not .Replace.Version))}}{{println .GoMod}}{{println $dir}}` +
		`{{range $.GoFiles}}{{println (print $dir "/" .)}}{{end}}{{range $.EmbedFiles}}{{println (print $dir "/" .)}}{{end}}{{end}}{{end}}`
	var problems bytes.Buffer
	list := exec.CommandContext(ctx, "go", "list", "-e", "-deps", "-f", format, "--", k.Package)
	list.Stderr = &problems
	out, _ := list.Output() // an error leaves the output empty
	files := strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
	if len(files) == 0 {
		return nil, fmt.Errorf("%s is not a package of a Go module; run this command in your program's directory. %s", k.Package, oneLine(problems.String()))
	}
	return files, nil
}

// fingerprint returns a text that changes with any of the files, or with the directory around it. It also covers
// go.mod, in case the list of files could not be made.
func fingerprint(files []string) string {
	var b strings.Builder
	for _, name := range append(files, "go.mod") {
		for _, path := range []string{name, filepath.Dir(name)} {
			if info, err := os.Stat(path); err == nil && (path == name || filepath.Ext(name) != "") {
				fmt.Fprintln(&b, path, info.Size(), info.ModTime().UnixNano())
			}
		}
	}
	return b.String()
}

// awaitChange returns false if ctx ends first.
func awaitChange(ctx context.Context, files []string, before string) bool {
	poll := time.NewTicker(devPoll)
	defer poll.Stop()
	for ctx.Err() == nil && fingerprint(files) == before {
		select {
		case <-poll.C:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// build returns the hash of the binary.
func (k *devCommand) build(ctx context.Context, a *app, binary string) (version [sha256.Size]byte, err error) {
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
