//go:build system

package command

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// TestANewProject creates a project from a git URL, runs its test, and develops it with quern dev.
func TestANewProject(t *testing.T) {
	t.Parallel()
	checkout, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "my polls")
	for _, step := range []struct {
		from string
		code int
	}{{filepath.Join(checkout, "missing"), 1}, {"file://" + checkout, 0}, {checkout, 2}} {
		var out bytes.Buffer
		if code := Run(t.Context(), []string{"new", dir, "--from", step.from}, &out, &out); code != step.code {
			t.Fatalf("from %s: exit code %d: %s", step.from, code, &out)
		}
	}
	// The copy has the last commit. The checkout has the code under test, and its packages are compiled already.
	for _, args := range [][]string{{"go", "mod", "edit", "-replace=github.com/quern-io/quern=" + checkout}, {"go", "generate"}, {"go", "test", "-vet=off", "."}, {"go", "build", "-o", "polls"}} {
		if err := runTool(t.Context(), dir, args...); err != nil {
			t.Fatal(err)
		}
	}

	addrs, err := freeport.Addrs(2)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(filepath.Join(dir, "polls"), "dev", "--", "--web", addrs[0], "--listen", addrs[1], "--http", "127.0.0.1:0")
	cmd.Dir = dir
	dev, err := nodeproc.Run(cmd, "")
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if code, err := dev.Stop(t.Context()); code != 0 || err != nil || t.Failed() {
			t.Errorf("quern dev ended with %d, %v: %s", code, err, dev.Stderr())
		}
	}()
	awaitPage := func(text string) {
		poll.Within(t, 5*time.Minute, "the page has "+text, func() bool { return strings.Contains(pageAt(t, addrs[0]), text) })
	}
	vote := func(want string) {
		out, err := exec.CommandContext(t.Context(), cmd.Path, "grain", "call", "Poll/Vote", "lunch", `"soup"`, "--addr", addrs[1]).CombinedOutput()
		if string(out) != want || err != nil {
			t.Fatalf("got %s, %v; want %s", out, err, want)
		}
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	awaitPage("lunch")
	vote("1\n")
	write("broken.go", "package main\nfunc {")
	if err := dev.Until(t.Context(), func() bool { return strings.Contains(dev.Stderr(), "the build has failed") }); err != nil {
		t.Fatal(err)
	}
	vote("2\n")
	write("page/index.html", "dinner")
	write("page/_app.js", "bundled")
	write("broken.go", "package main")
	awaitPage("dinner")
	vote("3\n")
	write("more.go", "package main\nimport \"github.com/quern-io/quern/grains\"\nfunc (p *Poll) Answers(*grains.View) int { return len(p.Votes) }")
	poll.Within(t, 5*time.Minute, "the new method is served", func() bool {
		out, _ := exec.CommandContext(t.Context(), cmd.Path, "grain", "call", "Poll/Answers", "lunch", "{}", "--addr", addrs[1]).Output()
		return string(out) == "1\n"
	})
	write("more.go", "package main")
	if err := dev.Until(t.Context(), func() bool { return strings.Contains(dev.Stderr(), "Poll/Answers is gone") }); err != nil {
		t.Fatal(err)
	}
	if script := pageAt(t, addrs[0]+"/_app.js"); script != "bundled" {
		t.Errorf("a file whose name starts with an underscore is served as %q", script)
	}
}

// writeFiles creates files with their directories. A name that ends with a slash is an empty directory.
func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		parent, file := filepath.Split(name)
		err := os.MkdirAll(filepath.Join(dir, parent), 0o700)
		if err == nil && file != "" {
			err = os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestTheImageFitsTheProject(t *testing.T) {
	tools, dir := t.TempDir(), filepath.Join(t.TempDir(), "app")
	writeFiles(t, tools, map[string]string{"go": "#!/bin/sh\nprintf 'module app\\n\\ngo 1.99.2\\n' >go.mod\n"})
	t.Setenv("PATH", tools)
	var out bytes.Buffer
	if code := Run(t.Context(), []string{"new", dir}, &out, &out); code != 0 {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	for _, want := range [][2]string{{"Containerfile", "FROM golang:1.99 "}, {"Containerfile", "1777 /image/tmp"}, {"main.go", `_ "time/tzdata"`}} {
		if text, err := os.ReadFile(filepath.Join(dir, want[0])); err != nil || !strings.Contains(string(text), want[1]) {
			t.Errorf("%s lacks %s: %v", want[0], want[1], err)
		}
	}
}

// TestDevSeesTheFirstFileOfADirectory adds a file to an imported directory, and one to an embedded directory.
func TestDevSeesTheFirstFileOfADirectory(t *testing.T) {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{
		"go.mod": "module app\n\ngo 1.26\n", "page/index.html": "", "page/css/": "", "words/": "",
		"main.go": `package main
			import ("embed"; "app/words")
			//go:embed page
			var files embed.FS
			func main() { style, _ := files.ReadFile("page/css/style.css"); println(words.Hello, string(style)) }`,
	})
	t.Chdir(dir)
	output, input, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
	var dev sync.WaitGroup
	defer dev.Wait()
	defer stop()
	dev.Go(func() {
		defer input.Close()
		Run(ctx, []string{"dev"}, input, input)
	})
	lines := bufio.NewScanner(output)
	await := func(text string) {
		t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), text) {
				return
			}
		}
		t.Fatalf("the output lacks %q", text)
	}
	if !lines.Scan() || !strings.Contains(lines.Text(), "building") {
		t.Errorf("the first line is %q", lines.Text())
	}
	await("the build has failed")
	writeFiles(t, dir, map[string]string{"words/words.go": "package words\nconst Hello = `hello`"})
	await("hello")
	writeFiles(t, dir, map[string]string{"page/css/style.css": "bold"})
	await("hello bold")
}

// pageAt returns an empty string if the server does not respond.
func pageAt(t *testing.T, addr string) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	r.Close = true
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	page, _ := io.ReadAll(response.Body) // a page that is cut off does not match
	return string(page)
}
