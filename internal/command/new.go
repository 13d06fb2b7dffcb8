package command

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/generate"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/text/localpath"
)

// starter holds the files of a new project. The suffix .txt keeps Go's tools from treating them as a package.
//
//go:embed all:starter
var starter embed.FS

type newCommand struct {
	Dir    string `arg:"" local:"" help:"The directory to create."`
	Module string `placeholder:"PATH" help:"The path of the Go module (default: the directory's name)."`
	From   string `placeholder:"SOURCE" help:"A checkout of Quern or its git URL, from which the last commit is copied into the project. By default, Go downloads Quern."`
}

// nextSteps is the format of the instructions for a new project. Its argument is the directory.
const nextSteps = `Created %s. In that directory, run:

    go test
    quern dev

Then open http://localhost:8080.
In a cluster, start each node with --placement leader, as kubernetes.yaml does; see "quern help production".
Nodes on a network need credentials, which "quern credentials" creates.
`

// ownCopy is the directory of a project's copy of Quern.
const ownCopy = "third_party/quern"

// notInModulePath matches the characters that a module's path cannot have.
var notInModulePath = regexp.MustCompile(`[^\w.~-]+`)

// Run writes the project. If it fails or is interrupted, it leaves the directory as it was.
func (k *newCommand) Run(ctx context.Context, a *app) error {
	dir, err := filepath.Abs(k.Dir)
	if err != nil {
		return err
	}
	before, missing := os.ReadDir(dir)
	if len(before) > 0 || (missing != nil && !errors.Is(missing, fs.ErrNotExist)) {
		return cli.Usagef("%s already exists, and is not an empty directory", k.Dir)
	}
	if strings.HasPrefix(k.From, "~") { // the flag may also be a URL, so the parser has left it alone
		if k.From, err = localpath.Resolve(k.From); err != nil {
			return cli.Usagef("--from: %w", err)
		}
	}
	ctx, release := untilSignal(ctx)
	defer release()
	created := topmostMissing(dir)
	if err := k.create(ctx, dir); err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted; the project was not created")
		}
		return errors.Join(err, removeProject(dir, created))
	}
	fmt.Fprintf(a.stdout, nextSteps, k.Dir)
	return nil
}

// topmostMissing returns the first directory on the way to dir that does not exist, or "" if dir exists.
func topmostMissing(dir string) (missing string) {
	for dir != missing {
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		missing = dir
		dir = filepath.Dir(dir)
	}
	return missing
}

// removeProject empties dir. If created is not "", it also removes dir and its parents up to that one. A directory
// that existed before must stay, because it may be a link, a mount point or a shell's working directory.
func removeProject(dir, created string) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, entry := range entries {
		if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	// Remove fails for a parent in which another program has put something meanwhile.
	for created != "" && os.Remove(dir) == nil && dir != created {
		dir = filepath.Dir(dir)
	}
	return nil
}

func (k *newCommand) create(ctx context.Context, dir string) error {
	err := fs.WalkDir(starter, "starter", func(path string, d fs.DirEntry, _ error) error {
		to := filepath.Join(dir, strings.TrimSuffix(strings.TrimPrefix(path, "starter"), ".txt"))
		if d.IsDir() {
			return os.MkdirAll(to, 0o755) //nolint:gosec // source code, for which the umask decides
		}
		content, _ := starter.ReadFile(path)    // an embedded file is always readable
		return os.WriteFile(to, content, 0o644) //nolint:gosec // as above
	})
	if err != nil {
		return err
	}
	if err := generate.Write(io.Discard, dir); err != nil {
		return err
	}
	name := cmp.Or(strings.Trim(notInModulePath.ReplaceAllString(filepath.Base(dir), "-"), "-."), "app")
	steps := [][]string{{"go", "mod", "init", "--", cmp.Or(k.Module, name)}}
	if k.From == "" {
		steps = append(steps, []string{"go", "get", machine.Module + "@" + downloadable(machine.Release())})
	} else {
		if err := copyQuern(ctx, k.From, dir); err != nil {
			return err
		}
		steps = append(steps, []string{"go", "mod", "edit", "-replace=" + machine.Module + "=./" + ownCopy})
	}
	for _, step := range append(steps, []string{"go", "mod", "tidy"}) {
		if err := runTool(ctx, dir, step...); err != nil && k.From == "" {
			return fmt.Errorf("%w; to use a checkout of Quern or its git URL, pass it with --from", err)
		} else if err != nil {
			return err
		}
	}
	return chooseImage(dir)
}

// unneeded matches the paths in Quern's repository that no project needs, neither to build nor to run its own tests.
var unneeded = regexp.MustCompile(`^(\.[^/]+|Makefile|CONTRIBUTING\.md|deploy|examples|scripts|tools|internal/test|bench/(peers|results)|docs/(adr|.*\.png))$` +
	`|(^|/)testdata$|_test\.go$`)

// copyQuern copies the last commit of a repository into a project.
func copyQuern(ctx context.Context, from, project string) error {
	dir := filepath.Join(project, ownCopy)
	if err := runTool(ctx, "", "git", "-c", "advice.detachedHead=false", "clone", "--quiet", "--depth=1", "--", from, dir); err != nil {
		return err
	}
	// With Quern's checksums, Go need not ask the checksum database about each dependency.
	sums, err := os.ReadFile(filepath.Join(dir, "go.sum"))
	if err != nil {
		return fmt.Errorf("--from does not name a repository of Quern: %w", err)
	}
	if err := os.WriteFile(filepath.Join(project, "go.sum"), sums, 0o644); err != nil { //nolint:gosec // as in create
		return err
	}
	return fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !unneeded.MatchString(path) {
			return err
		}
		if err := os.RemoveAll(filepath.Join(dir, path)); err != nil || !d.IsDir() {
			return err
		}
		return fs.SkipDir
	})
}

var (
	goLine  = regexp.MustCompile(`(?m)^go (\d+\.\d+)`)
	goImage = regexp.MustCompile(`golang:[\d.]+`)
)

// chooseImage makes the Containerfile build with the Go release that go.mod has got from the user's Go.
func chooseImage(dir string) error {
	module, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil {
		return err
	}
	release := goLine.FindSubmatch(module)
	if release == nil {
		return errors.New("the new go.mod names no version of Go")
	}
	path := filepath.Join(dir, "Containerfile")
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, goImage.ReplaceAll(text, []byte("golang:"+string(release[1]))), 0o644) //nolint:gosec // as in create
}

// downloadable returns the version of Quern that comes closest to a release, among those that Go can download.
func downloadable(release string) string {
	if !strings.HasPrefix(release, "v") || strings.Contains(release, "+") {
		return "latest"
	}
	return release
}

// toolPatience is how long the children of an ended tool may keep its output open.
const toolPatience = 10 * time.Second

func runTool(ctx context.Context, dir string, args ...string) error {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = dir
	cmd.WaitDelay = toolPatience
	if out, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, oneLine(string(out)))
	}
	return nil
}
