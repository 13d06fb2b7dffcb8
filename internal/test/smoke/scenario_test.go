//go:build smoke

package smoke

import (
	"archive/zip"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// stepTimeout ends a step that hangs. It leaves room for a build on a busy machine.
const stepTimeout = 8 * time.Minute

func TestScenarios(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/*.txt")
	failOn(t, err)
	all := newSurface(t)
	// The scenarios mostly wait, so they all run at once, whatever the flag -parallel allows.
	var running sync.WaitGroup
	var unfinished atomic.Int32
	run := func(name, file, transport string) {
		unfinished.Add(1)
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				s := newScenario(t, all)
				s.env["transport"] = transport
				for _, step := range readSteps(t, file) {
					s.check(step)
				}
				unfinished.Add(-1)
			})
		})
	}
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txt")
		run(name, file, "grpc")
		if name == "services" {
			run("services-over-http", file, "http")
		}
	}
	running.Wait()
	t.Run("nothing is left out", func(t *testing.T) {
		if n := unfinished.Load(); n > 0 {
			t.Skipf("%d scenarios have not run to their end", n)
		}
		for _, name := range all.unused() {
			t.Errorf("no scenario in testdata has used %s with success; for their format, run go doc ./internal/test/smoke", name)
		}
	})
}

func failOn(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// step is a line of a scenario, and its expected output.
type step struct{ position, line, want string }

func readSteps(t *testing.T, file string) (steps []step) {
	t.Helper()
	text, err := os.ReadFile(file)
	failOn(t, err)
	for i, line := range strings.Split(string(text), "\n") {
		switch {
		case line == "" || line[0] == '#':
		case line[0] == '\t' && len(steps) > 0:
			steps[len(steps)-1].want += line + "\n"
		default:
			steps = append(steps, step{position: fmt.Sprintf("%s:%d", file, i+1), line: line})
		}
	}
	return steps
}

// check runs a step, and ends the scenario unless the step has the expected output.
func (s *scenario) check(step step) {
	ctx, cancel := context.WithTimeout(s.t.Context(), stepTimeout)
	defer cancel()
	line, repeats := strings.CutPrefix(step.line, "until ")
	want := outputPattern(step.want)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		got := tidyOutput(s.run(ctx, line))
		if match := want.FindStringSubmatch(got); match != nil {
			for i, name := range want.SubexpNames()[1:] {
				s.env[name] = match[i+1]
			}
			return
		}
		if repeats {
			select {
			case <-time.After(pause):
				continue
			case <-ctx.Done():
			}
		}
		s.t.Fatalf("%s: %s\ngot:\n%swant:\n%s%s", step.position, step.line, got, tidyOutput(step.want), s.logs())
	}
}

// run returns the output of a step.
func (s *scenario) run(ctx context.Context, line string) string {
	verb, rest, _ := strings.Cut(line, " ")
	if verb == "$" {
		return s.shell(ctx, rest)
	}
	args := s.expand(rest)
	switch verb {
	case "start":
		s.start(args[0], args[1:])
	case "node":
		return s.startNode(ctx, args[0], args[1:])
	case "stop":
		return s.stop(ctx, args[0])
	case "consul":
		s.env[args[0]] = testservice.Consul(s.t, consulproc.Options{}).Addr()
	case "postgres":
		s.servers[args[0]] = testservice.Postgres(s.t)
		s.env[args[0]] = s.servers[args[0]].URL()
	case "promote":
		failOn(s.t, s.servers[args[0]].Stop())
		failOn(s.t, s.servers[args[0]].StartAs(ctx, "recovery.signal"))
	case "port":
		s.env[args[0]] = freeport.Addr(s.t)
	case "unzip":
		return orError(unzip(filepath.Join(s.env["PWD"], args[0]), args[1]))
	case "rpc":
		return orError(s.rpc(ctx, args[0], args[1]))
	case "GET":
		return orError(s.request(ctx, verb, args[0], "", args[1:]))
	case "POST":
		return orError(s.request(ctx, verb, args[0], args[1], args[2:]))
	default:
		return "unknown step"
	}
	return ""
}

func unzip(path, member string) (string, error) {
	archive, err := zip.OpenReader(path)
	if err != nil {
		return "", err
	}
	defer archive.Close()
	text, err := fs.ReadFile(archive, member)
	return string(text), err
}

func orError(output string, err error) string {
	if err != nil {
		return "error: " + err.Error()
	}
	return output
}

// tidyOutput removes empty lines, and leaves one space between the words of the others.
func tidyOutput(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			b.WriteString(strings.Join(words, " ") + "\n")
		}
	}
	return b.String()
}

func outputPattern(want string) *regexp.Regexp {
	wildcards := strings.NewReplacer("…", ".*", "«", "(?P<", "»", `>[^\s"]+)`)
	pattern := ""
	for line := range strings.Lines(tidyOutput(want)) {
		if line == "…\n" {
			pattern += `(?:.*\n)*`
		} else {
			pattern += wildcards.Replace(regexp.QuoteMeta(line))
		}
	}
	return regexp.MustCompile("^" + pattern + "$")
}
