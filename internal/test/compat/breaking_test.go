//go:build system && released

package compat

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	module = "github.com/quern-io/quern"
	root   = "../../.."
	// protocSamples has packages that protoc-gen-quern has written. A test of the generator keeps them up to date.
	protocSamples = "cmd/protoc-gen-quern/testdata"
)

// TestBreaking is "make breaking". It finds what the last release documents and the current code breaks, and compares that
// with breaks.txt. A subtest checks one class of breaks.
func TestBreaking(t *testing.T) {
	listed, err := listedBreaks(readFile(t, "breaks.txt"), readFile(t, filepath.Join(root, "CHANGELOG.md")))
	must(t, err)
	finders := map[string]func(*testing.T) []breakage{
		"program":  brokenPrograms,
		"name":     brokenNames,
		"protocol": brokenProtocol,
		"command":  brokenCommands,
		"route":    brokenRoutes,
		"module":   brokenModule,
	}
	byClass := make(map[string][]string)
	for _, name := range listed {
		class, _, _ := strings.Cut(name, " ")
		if finders[class] == nil {
			t.Errorf("breaks.txt lists %q, but there is no class %q", name, class)
		}
		byClass[class] = append(byClass[class], name)
	}
	for class, find := range finders {
		t.Run(class, func(t *testing.T) {
			t.Parallel()
			must(t, compareBreaks(find(t), byClass[class]))
		})
	}
}

// TestBreakingImports checks that generated code imports only promised packages, because it becomes a part of programs.
func TestBreakingImports(t *testing.T) {
	t.Parallel()
	args := []string{"list", "-f", `{{join .Imports "\n"}}`, "../declared"}
	out := succeed(t, command(t, ".", "go", append(args, glob(t, root, protocSamples, "*")...)...))
	for imported := range strings.FieldsSeq(out) {
		directory, ours := strings.CutPrefix(imported, module+"/")
		if ours && !slices.Contains(promised(t), directory) && !strings.HasPrefix(directory, "messages/") && !strings.HasPrefix(directory, protocSamples) {
			t.Errorf("generated code imports %s, which promised.txt does not list", imported)
		}
	}
}

// brokenPrograms compiles and tests the release's programs, first with the files that it has generated, and then with
// those that the current generators write.
func brokenPrograms(t *testing.T) []breakage {
	t.Helper()
	examples := mirror(t)
	all := testPrograms(t, examples, "")

	generators := t.TempDir()
	succeed(t, command(t, root, "go", "build", "-o", generators, "./cmd/quern-generate", "./cmd/protoc-gen-quern"))
	regenerate := func(file, program string, args ...string) {
		cmd := command(t, filepath.Dir(file), program, args...)
		cmd.Env = append(cmd.Environ(), "PATH="+generators+string(os.PathListSeparator)+os.Getenv("PATH"))
		if out, err := cmd.CombinedOutput(); err != nil {
			all = append(all, breakage{"program " + filepath.Base(cmd.Dir) + " regenerated", string(out)})
		}
	}
	for _, file := range glob(t, examples, "*", "buf.gen.yaml") {
		regenerate(file, "buf", "generate")
	}
	for _, file := range glob(t, examples, "*", "quern_gen.go") {
		regenerate(file, filepath.Join(generators, "quern-generate"))
	}
	return append(all, testPrograms(t, examples, " regenerated")...)
}

// mirror returns the directory examples of a mirror of this module, in which that directory has the release's programs.
// A workspace adds the programs that are modules of their own, so that all share the build cache of the other checks.
func mirror(t *testing.T) string {
	t.Helper()
	top, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	source, err := filepath.Abs(root)
	must(t, err)
	for _, entry := range glob(t, source, "[^.]*") {
		if name := filepath.Base(entry); name != "examples" && !strings.HasPrefix(name, "go.work") {
			must(t, os.Symlink(entry, filepath.Join(top, name)))
		}
	}
	examples := filepath.Join(top, "examples")
	must(t, os.Rename(last.unpack(t, "programs.tar.gz"), examples))
	succeed(t, command(t, top, "go", "work", "init", "."))
	succeed(t, command(t, top, "go", "work", "use", "-r", "examples"))
	return examples
}

// testPrograms returns the packages that do not compile, and the tests that fail. Their names end with the suffix.
func testPrograms(t *testing.T, examples, suffix string) (all []breakage) {
	t.Helper()
	const prefix = module + "/examples/"
	cmd := command(t, examples, "go", "test", "-json", "-vet=off", "-timeout=30m", prefix+"...")
	out, exit := cmd.Output()
	type event struct{ Action, ImportPath, FailedBuild, Package, Test, Output string }
	output := make(map[string]string)
	explained := make(map[string]bool) // the packages in which a test has failed
	for _, e := range decodeAll[event](t, out) {
		test, _, _ := strings.Cut(e.Test, "/")
		name := strings.TrimSpace(strings.TrimPrefix(e.Package, prefix) + " " + test)
		switch {
		case e.Action == "build-output":
			output[e.ImportPath] += e.Output
		case e.Action == "output":
			output[name] += e.Output
		case e.Action == "fail" && e.Test == test && (test != "" || !explained[e.Package]):
			explained[e.Package] = true
			all = append(all, breakage{"program " + name + suffix, output[e.FailedBuild] + output[name]})
		}
	}
	if len(all) == 0 {
		must(t, withStderr(exit))
	}
	if len(output) == 0 {
		t.Fatal("go test has found no program")
	}
	return all
}

var compileError = regexp.MustCompile(`(?m)names\.go:(\d+):\d+: (.*)$`)

// brokenNames returns the names whose lines in names.go do not compile.
func brokenNames(t *testing.T) (all []breakage) {
	t.Helper()
	lines := strings.Split(string(last.read(t, "names.go")), "\n")
	out, exit := command(t, ".", "go", "build", "-gcflags=-e", last.path("names.go")).CombinedOutput()
	for _, m := range compileError.FindAllStringSubmatch(string(out), -1) {
		number, err := strconv.Atoi(m[1])
		must(t, err)
		fields := strings.Fields(lines[number-1]) // a line ends with its name, or with an imported path
		all = append(all, breakage{"name " + fields[len(fields)-1], m[2]})
	}
	if exit != nil && len(all) == 0 {
		t.Fatalf("%v: %s", exit, out)
	}
	return all
}

// brokenProtocol returns the incompatible changes that buf finds with the rules in buf.yaml. Programs import the Go code
// that is generated from the public files, so its names must not change either. The ignored files are only for nodes.
func brokenProtocol(t *testing.T) (all []breakage) {
	t.Helper()
	const names = `{"version": "v2", "breaking": {"use": ["PACKAGE"],
		"ignore": ["quern/store", "quern/cluster", "quern/v1/peer.proto", "quern/v1/hold.proto"]}}`
	against, err := filepath.Abs(lastRelease(t).path("proto.binpb"))
	must(t, err)
	for _, config := range []string{"buf.yaml", names} {
		out, exit := command(t, path.Join(root, "proto"), "buf", "breaking", "--error-format=json", "--against", against, "--config", config).Output()
		changes := decodeAll[struct{ Path, Message string }](t, out)
		for _, change := range changes {
			all = append(all, breakage{"protocol " + change.Message, "buf reports this for " + change.Path})
		}
		if len(changes) == 0 {
			must(t, withStderr(exit))
		}
	}
	return all
}

// lastRelease returns the release whose interfaces are in the directory last.
func lastRelease(t *testing.T) release {
	t.Helper()
	return release(bytes.TrimSpace(last.read(t, "release")))
}

// promised returns the directories in promised.txt.
func promised(t *testing.T) []string {
	t.Helper()
	return strings.Fields(readFile(t, "promised.txt"))
}

// decodeAll decodes a sequence of JSON values.
func decodeAll[V any](t *testing.T, text []byte) (all []V) {
	t.Helper()
	for from := json.NewDecoder(bytes.NewReader(text)); ; {
		var v V
		err := from.Decode(&v)
		if errors.Is(err, io.EOF) {
			return all
		}
		must(t, err)
		all = append(all, v)
	}
}

func command(t *testing.T, directory, program string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = directory
	return cmd
}

// succeed runs a command without a limit on its time, and returns its standard output.
func succeed(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.Output()
	must(t, withStderr(err))
	return string(out)
}

// withStderr adds what a command has printed to an error of [exec.Cmd.Output].
func withStderr(err error) error {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return errors.Join(err, errors.New(string(exit.Stderr)))
	}
	return err
}

func glob(t *testing.T, pattern ...string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(pattern...))
	must(t, err)
	return paths
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	must(t, err)
	return string(text)
}
