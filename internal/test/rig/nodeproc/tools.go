package nodeproc

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
)

// Tools returns the directory into which this module's scripts download programs, or "" if the
// working directory is not inside a module.
func Tools() string {
	dir, err := os.Getwd()
	for ; err == nil; dir = filepath.Dir(dir) {
		if _, missing := os.Stat(filepath.Join(dir, "go.mod")); missing == nil {
			return filepath.Join(dir, ".tools")
		}
		if dir == filepath.Dir(dir) {
			break
		}
	}
	return ""
}

// ErrMissing is returned by Find if the program is not installed.
var ErrMissing = errors.New("nodeproc: program not found on PATH or in .tools")

// Find returns the path of a program. Find searches PATH first, and then the given subdirectory of
// [Tools].
func Find(program, folder string) (string, error) {
	if path, err := exec.LookPath(program); err == nil {
		return path, nil
	}
	path := filepath.Join(Tools(), folder, "usr", "bin", program)
	if _, err := os.Stat(path); err != nil {
		return "", ErrMissing
	}
	return path, nil
}
