//go:build system

package command

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/generate"
)

func TestTheImageFitsTheProject(t *testing.T) {
	tools, dir := t.TempDir(), filepath.Join(t.TempDir(), "app")
	writeFiles(t, tools, map[string]string{"go": "#!/bin/sh\nprintf 'module app\\n\\ngo 1.99.2\\n' >go.mod\n"})
	t.Setenv("PATH", tools)
	var out bytes.Buffer
	if code := Run(t.Context(), []string{"new", dir}, &out, &out); code != 0 {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	for _, want := range [][2]string{
		{"Containerfile", "FROM golang:1.99 "},
		{"Containerfile", "1777 /image/tmp"},
		{"main.go", `_ "time/tzdata"`},
		{".dockerignore", "\ncredentials\n"},
		{"kubernetes.yaml", "quern credentials credentials --cluster quern"},
		{"kubernetes.yaml", "kind: StatefulSet"},
		{"kubernetes.yaml", "{name: QUERN_PLACEMENT, value: leader}"},
	} {
		if text, err := os.ReadFile(filepath.Join(dir, want[0])); err != nil || !strings.Contains(string(text), want[1]) {
			t.Errorf("%s lacks %s: %v", want[0], want[1], err)
		}
	}
}

// TestDevSeesTheFirstFileOfADirectory adds a file to an imported directory, and one to an embedded directory.
func TestDevSeesTheFirstFileOfADirectory(t *testing.T) {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{
		"go.mod": "module app\n\ngo 1.27\n", "page/index.html": "", "page/css/": "", "words/": "",
		"main.go": `package main
			import ("embed"; "app/words")
			//go:embed page
			var files embed.FS
			func main() { style, _ := files.ReadFile("page/css/style.css"); println(words.Hello, string(style)) }`,
	})
	await, _ := startDev(t, dir)
	await("the build has failed")
	writeFiles(t, dir, map[string]string{"words/words.go": "package words\nconst Hello = `hello`"})
	await("hello")
	writeFiles(t, dir, map[string]string{"page/css/style.css": "bold"})
	await("hello bold")
}

// TestDevOffersToStartAfresh runs a program that refuses to start while its data directory exists.
func TestDevOffersToStartAfresh(t *testing.T) {
	dir := t.TempDir()
	const main = `package main
		import "os"
		func main() {
			if os.Mkdir("data", 0o700) != nil {
				os.WriteFile(os.Getenv("QUERNDEV"), []byte("{\"Data\": \"data\", \"Conflict\": true}"), 0o600)
				os.Exit(2)
			}
			println("started empty")
		}`
	writeFiles(t, dir, map[string]string{
		"go.mod": "module app\n\ngo 1.27\n", "main.go": main, "data/": "",
		"poll.go": "package main\nimport \"github.com/quern-io/quern/grains\"\n//quern:kind\ntype Poll struct{}\nfunc (*Poll) Vote(*grains.Turn) {}\n",
	})
	if err := errors.Join(generate.Write(io.Discard, dir), os.Remove(filepath.Join(dir, "poll.go"))); err != nil {
		t.Fatal(err)
	}
	await, keyboard := startDev(t, dir)
	await("which deletes")
	fmt.Fprintln(keyboard, afresh)
	await("which sets data aside")
	fmt.Fprintln(keyboard, "y")
	await("nothing was changed")
	fmt.Fprintln(keyboard, afresh)
	await("started empty")
	writeFiles(t, dir, map[string]string{"main.go": main + "\nfunc init() { println() }"})
	await("which sets data aside")
	if err := os.Remove("data"); err != nil {
		t.Fatal(err)
	}
	await("started empty")
}

// startDev runs the command until the test ends. The function await reads its output up to a text.
func startDev(t *testing.T, dir string) (await func(text string), keyboard io.Writer) {
	t.Helper()
	t.Chdir(dir)
	output, input, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	a := newApp(input, input)
	typed, keys := io.Pipe()
	a.stdin = typed
	var dev sync.WaitGroup
	t.Cleanup(func() {
		dev.Wait()
		keys.Close()
		output.Close()
	})
	dev.Go(func() {
		defer input.Close()
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
		defer stop()
		a.run(ctx, []string{"dev"})
	})
	lines := bufio.NewScanner(output)
	if !lines.Scan() || !strings.Contains(lines.Text(), "building") {
		t.Errorf("the first line is %q", lines.Text())
	}
	return func(text string) {
		t.Helper()
		for lines.Scan() {
			t.Log(lines.Text())
			if strings.Contains(lines.Text(), text) {
				return
			}
		}
		t.Fatalf("the output lacks %q", text)
	}, keys
}
