// Command overlay writes the build overlay of package replay into a directory. It must run in the root of the module:
//
//	go run ./internal/test/rig/replay/overlay .tools/replay
//	go test -overlay=.tools/replay/overlay.json ./internal/test/sim
//
// The overlay consists of patched copies of some files of the installed Go. The command fails if a patch does not
// fit, or if the result does not compile.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// marker is the file that tells package replay about the overlay.
const (
	markerPath = "internal/test/rig/replay/patched.go"
	markerText = "package replay\n\nfunc init() { patched = true }\n"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: overlay DIRECTORY")
		os.Exit(2)
	}
	if err := generate(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "overlay:", err)
		os.Exit(1)
	}
}

func generate(dir string) error {
	root, err := goCommand("env", "GOROOT")
	if err != nil {
		return err
	}
	files, err := patchTree(filepath.Join(root, "src"))
	if err != nil {
		return err
	}
	files[markerPath] = markerText
	index, err := write(dir, files)
	if err != nil {
		return err
	}
	// This also fails for a toolchain in the module cache, for which Go allows no overlay.
	_, err = goCommand("build", "-overlay="+index, "sync")
	return err
}

func goCommand(args ...string) (string, error) {
	out, err := exec.Command("go", args...).Output()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("go %s: %w\n%s", args[0], err, failed.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}

// patchTree returns the text of each file that is new or has changed, by its path.
func patchTree(src string) (map[string]string, error) {
	files := make(map[string]string)
	for name, text := range additions {
		files[filepath.Join(src, name)] = text
	}
	for _, p := range patches {
		path := filepath.Join(src, p.file)
		if files[path] == "" {
			original, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			files[path] = string(original)
		}
		text, err := p.apply(files[path])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.file, err)
		}
		files[path] = text
	}
	return files, nil
}

func (p patch) apply(source string) (string, error) {
	from, to, err := p.scope(source)
	if err != nil {
		return "", err
	}
	part := source[from:to]
	switch {
	case p.old == "":
		part = p.text + part
	case strings.Contains(part, p.old):
		part = strings.ReplaceAll(part, p.old, p.text)
	default:
		return "", fmt.Errorf("cannot find %q", p.old)
	}
	return source[:from] + part + source[to:], nil
}

// scope returns the offsets between which the patch applies.
func (p patch) scope(source string) (from, to int, err error) {
	if p.function == "" {
		return 0, len(source), nil
	}
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, p.file, source, parser.SkipObjectResolution)
	if err != nil {
		return 0, 0, err
	}
	for _, declaration := range file.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok && f.Name.Name == p.function && f.Body != nil {
			return positions.Position(f.Body.Lbrace).Offset + 1, positions.Position(f.Body.Rbrace).Offset, nil
		}
	}
	return 0, 0, fmt.Errorf("cannot find the function %s", p.function)
}

// write writes the files, and returns the path of their index. A file that has not changed is left alone,
// because another build may be reading it.
func write(dir string, files map[string]string) (index string, err error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return "", err
	}
	update := func(path, text string) error {
		if old, _ := os.ReadFile(path); string(old) == text {
			return nil
		}
		return os.WriteFile(path, []byte(text), 0o600)
	}
	copies := make(map[string]string)
	for path, text := range files {
		copies[path] = filepath.Join(dir, filepath.Base(filepath.Dir(path))+"_"+filepath.Base(path)+".txt")
		if err := update(copies[path], text); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(map[string]any{"Replace": copies})
	if err != nil {
		return "", err
	}
	index = filepath.Join(dir, "overlay.json")
	return index, update(index, string(text))
}
