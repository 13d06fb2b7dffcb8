//go:build smoke

package smoke

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
)

// scenario is the state of one running scenario. It belongs to the goroutine of its test.
type scenario struct {
	t       *testing.T
	surface *surface
	own     string // the directory for the programs, and for the files that prelude writes
	env     map[string]string
	jobs    map[string]*job
	servers map[string]*pgproc.Server
}

// job is a command that runs in the background.
type job struct {
	*nodeproc.Life

	args []string
	log  func() string
}

// foreignSetting matches the variables with which a developer's environment could redirect or change a command.
var foreignSetting = regexp.MustCompile(`^(QUERN_|CONSUL_|OTEL_|AWS_|PG|GIT_DIR|GIT_INDEX_FILE|GOGC|GOWORK|VISUAL|BASH_ENV|CDPATH)`)

func newScenario(t *testing.T, all *surface) *scenario {
	t.Helper()
	s := &scenario{t: t, surface: all, own: t.TempDir(), env: variables(os.Environ())}
	s.jobs = make(map[string]*job)
	s.servers = make(map[string]*pgproc.Server)
	for name := range s.env {
		if foreignSetting.MatchString(name) {
			delete(s.env, name)
		}
	}
	self, err := os.Executable()
	failOn(t, err)
	failOn(t, os.Symlink(self, filepath.Join(s.own, "shop")))
	failOn(t, os.Symlink(binary, filepath.Join(s.own, "quern")))
	s.env["checkout"], err = filepath.Abs("../../..")
	failOn(t, err)
	s.env["PWD"] = t.TempDir()
	s.env["PATH"] = s.own + ":" + s.env["PATH"]
	s.env["GOFLAGS"] += ownBuildFlags()
	s.env["QUERN_LISTEN"] = "127.0.0.1:0"
	s.env["QUERN_HTTP"] = "127.0.0.1:0"
	s.env["QUERN_WEB"] = "127.0.0.1:0"
	s.env["QUERN_DRAIN_TIMEOUT"] = "5m"
	s.env["smoke_dir"] = s.own
	s.env["smoke_timed"] = "|" + strings.Join(all.timed, "|") + "|"
	return s
}

// ownBuildFlags returns the flags with which a build finds the packages of this test in the build cache.
func ownBuildFlags() (flags string) {
	info, _ := debug.ReadBuildInfo()
	for _, setting := range info.Settings {
		if setting.Key == "-tags" || setting.Key == "-trimpath" {
			flags += " " + setting.Key + "=" + setting.Value
		}
	}
	return flags
}

func variables(environ []string) map[string]string {
	env := make(map[string]string)
	for _, entry := range environ {
		if name, value, ok := strings.Cut(entry, "="); ok && name != "SHLVL" {
			env[name] = value
		}
	}
	return env
}

// command returns a command that is killed with its children when ctx ends.
func (s *scenario) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = s.env["PWD"]
	for name, value := range s.env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	cmd.SysProcAttr = cmp.Or(nodeproc.EndWithParent(), new(syscall.SysProcAttr))
	cmd.SysProcAttr.Setpgid = true
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// prelude precedes each line of bash. It records the arguments of the commands that succeed, and the variables
// at the end. It also raises the default of --timeout, which a busy machine can exceed.
const prelude = `
record() {
	local args=("$@") words IFS=' '
	for words in 1 2; do
		if [[ $smoke_timed == *"|${*:2:words}|"* ]]; then
			args=("${@:1:words+1}" --timeout=5m "${@:words+2}")
		fi
	done
	command "${args[@]}" || return
	IFS=$'\037'
	printf '%s\0' "$*" >>"$smoke_dir/succeeded"
}
quern() { record quern "$@"; }
shop() { record shop "$@"; }
variables() {
	for smoke_name in $(compgen -e); do
		printf '%s=%s\0' "$smoke_name" "${!smoke_name-}"
	done
}
trap 'variables >"$smoke_dir/variables"' EXIT
: >"$smoke_dir/succeeded"
set -aeu -o pipefail
`

func (s *scenario) shell(ctx context.Context, line string) string {
	var stdout, stderr strings.Builder
	cmd := s.command(ctx, "bash", "-c", prelude+line)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	life, err := nodeproc.StartTied(cmd, stderr.String)
	if err != nil {
		return orError("", err)
	}
	<-life.Exited()
	output := stdout.String() + "\n"
	for line := range strings.Lines(stderr.String()) {
		output += "! " + line
	}
	if ctx.Err() != nil {
		return output + "\n" + orError("", ctx.Err())
	}
	s.env = variables(s.readList("variables"))
	for _, run := range s.readList("succeeded") {
		s.surface.ran(strings.Split(run, "\037")[1:])
	}
	return output + exitLine(nodeproc.ExitCode(cmd.ProcessState))
}

func exitLine(code int) string {
	if code == 0 {
		return ""
	}
	return fmt.Sprint("\nexit ", code)
}

func (s *scenario) readList(name string) []string {
	text, err := os.ReadFile(filepath.Join(s.own, name))
	failOn(s.t, err)
	return splitList(text)
}

// splitList returns the strings in a text that has a zero byte after each.
func splitList(text []byte) []string {
	list := strings.Split(string(text), "\x00")
	return list[:len(list)-1]
}

// expand splits a line into words as bash does.
func (s *scenario) expand(line string) []string {
	out, err := s.command(s.t.Context(), "bash", "-uc", `printf '%s\0' `+line).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v: %s", line, err, out)
	}
	return splitList(out)
}

func (s *scenario) start(name string, words []string) *job {
	file, err := os.Create(filepath.Join(s.env["PWD"], name+".log"))
	failOn(s.t, err)
	defer file.Close()
	j := &job{args: words[1:], log: func() string {
		text, err := os.ReadFile(file.Name())
		return orError(string(text), err)
	}}
	cmd := s.command(s.t.Context(), filepath.Join(s.own, words[0]), j.args...)
	cmd.Stdout, cmd.Stderr = file, file
	j.Life, err = nodeproc.StartTied(cmd, j.log)
	failOn(s.t, err)
	s.t.Cleanup(func() { <-j.Exited() })
	s.jobs[name] = j
	return j
}

func (s *scenario) startNode(ctx context.Context, name string, words []string) string {
	j := s.start(name, append(words, "--data", name))
	var node nodeproc.Node
	err := j.Until(ctx, func() bool {
		text, err := os.ReadFile(filepath.Join(s.env["PWD"], name, "node.json"))
		return err == nil && json.Unmarshal(text, &node) == nil && node.PID == j.PID()
	})
	s.env["QUERN_ADDR"] = node.GRPC
	s.env["http"] = node.HTTP
	return orError("", err)
}

func (s *scenario) stop(ctx context.Context, name string) string {
	j := s.jobs[name]
	if j == nil {
		return "nothing with this name was started"
	}
	code, err := j.Stop(ctx)
	if code == 0 && err == nil {
		s.surface.ran(j.args)
	}
	return orError(exitLine(code), err)
}

// logs returns the end of each job's output.
func (s *scenario) logs() (text string) {
	for name, j := range s.jobs {
		log := j.log()
		text += fmt.Sprintf("\nthe end of %s.log:\n%s", name, log[max(0, len(log)-2000):])
	}
	return text
}
