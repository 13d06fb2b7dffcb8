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
	"github.com/quern-io/quern/internal/command/serving"
	"github.com/quern-io/quern/internal/sys/machine"
)

type devCommand struct {
	Package string   `default:"." placeholder:"PATH" help:"The main package of the program."`
	Flags   []string `arg:"" optional:"" forwarded:"" help:"Flags for the program, after --."`
}

const (
	// devSettle is how long the sources must stay unchanged before a build. One save can be several writes,
	// such as those of an editor and a formatter.
	devSettle = 200 * time.Millisecond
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
	job.OutliveReaders() // as the program does, which nothing else would stop
	defer job.OnStop(cancel, func() {})()
	s := &devSession{devCommand: k, app: a, binary: filepath.Join(dir, "program"), reportFile: filepath.Join(dir, "report.json")}
	defer func() { s.running.stop() }()
	s.say("building; the first build can take a few minutes")
	for {
		if err := s.update(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		if !s.await(ctx) {
			return nil
		}
	}
}

// devSession is the state of the command. Only the goroutine of Run changes it.
type devSession struct {
	*devCommand

	app                *app
	binary, reportFile string
	files              *sources
	watch              *sourceWatch
	running            *devProcess // nil before the first start
	// exited is that of running, until its exit has been handled.
	exited <-chan struct{}
	// obstacles holds the paths that the command has offered to remove.
	obstacles []string
	answers   <-chan string // the lines of the input; nil before the first offer
}

func (s *devSession) say(format string, args ...any) {
	fmt.Fprintf(s.app.stderr, "quern dev: %s\n", fmt.Sprintf(format, args...))
}

// update generates, builds and restarts the program. A mistake in the sources is not an error.
func (s *devSession) update(ctx context.Context) error {
	switch listed, err := listSources(ctx, s.Package); {
	case err == nil:
		s.files = listed
	case s.files == nil: // later, an error such as a typo in go.mod leaves the earlier list
		return err
	}
	s.obstacles = nil
	s.watch = watchSources(s.files.scan) // before the build, so that a change during it is noticed
	changed, obsolete, err := s.files.generate(s.app.stderr)
	s.watch.accept(changed)
	var version [sha256.Size]byte
	if err != nil {
		fmt.Fprintln(s.app.stderr, err)
	} else {
		version, err = buildProgram(ctx, s.app.stderr, s.Package, s.files.total, s.binary)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		s.say("the build has failed; waiting for a change")
		if len(obsolete) > 0 {
			s.offerAfresh(ctx, obsolete...)
		}
	case s.running == nil || s.running.version != version || s.running.hasExited():
		s.running.stop()
		return s.start(version)
	default:
		s.say("the program is unchanged")
	}
	return nil
}

// await waits for a reason to update the program. It returns false if ctx ends first.
func (s *devSession) await(ctx context.Context) bool {
	poll := time.NewTicker(devPoll)
	defer poll.Stop()
	for changing := false; ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-s.exited:
			s.exited = nil
			if len(s.obstacles) == 0 && s.lastReport().Conflict {
				s.offerAfresh(ctx)
			}
		case line := <-s.answers:
			if s.answer(line) {
				s.say("starting afresh")
				return true
			}
		case <-poll.C:
			switch {
			case s.obstaclesAreGone():
				s.say("starting afresh")
				return true
			case changing && !s.watch.rescan():
				s.say("the sources have changed; building")
				return true
			case changing || s.watch.poll():
				changing = true
				poll.Reset(devSettle)
			}
		}
	}
	return false
}

// devProcess is a started version of the program.
type devProcess struct {
	version [sha256.Size]byte
	process *os.Process
	exited  chan struct{}
}

func (s *devSession) start(version [sha256.Size]byte) error {
	if err := os.RemoveAll(s.reportFile); err != nil {
		return err
	}
	cmd := exec.Command(s.binary, s.Flags...) //nolint:noctx // the user's own program, which stop ends
	cmd.Stdout, cmd.Stderr = s.app.out.Writer, s.app.stderr
	cmd.Env = append(os.Environ(), serving.DevVariable+"="+s.reportFile)
	if err := cmd.Start(); err != nil {
		return machine.Advise(err)
	}
	p := &devProcess{version: version, process: cmd.Process, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		if err := cmd.Wait(); err != nil {
			s.say("the program has ended: %v", err)
		}
	}()
	s.running, s.exited = p, p.exited
	return nil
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
