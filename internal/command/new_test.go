//go:build system

package command

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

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
	for _, want := range [][2]string{
		{"Containerfile", "FROM golang:1.99 "},
		{"Containerfile", "1777 /image/tmp"},
		{"main.go", `_ "time/tzdata"`},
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
