package manual

import (
	"errors"
	"fmt"
	"go/build"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A Group says who uses a package.
type Group string

// The groups.
const (
	Public      Group = "Packages that programs import"
	Programs    Group = "Commands and examples"
	Engine      Group = "The engine"
	TestSupport Group = "Test support"
)

// readPromised returns the directories of the packages whose API is stable. The generated packages in
// the directory messages are stable too, but the list omits them.
func readPromised(root string) ([]string, error) {
	list, err := os.ReadFile(filepath.Join(root, "internal", "test", "compat", "promised.txt"))
	return strings.Fields(string(list)), err
}

// promisedList returns a line with the names of the packages whose API is stable.
func promisedList(s *source) (string, error) {
	dirs, err := readPromised(s.root)
	if err != nil {
		return "", err
	}
	var names []string
	for _, dir := range dirs {
		if dir == "." {
			dir = "quern"
		}
		names = append(names, code(dir))
	}
	return strings.Join(names, ", ") + " and `messages`.\n", nil
}

// A Package is a package of the module.
type Package struct {
	Dir      string // relative to the module's root, with slashes
	Promised bool   // its API is stable
}

// Group returns the group of p. A package belongs to the engine
// unless it is assigned to another group.
func (p Package) Group() Group {
	under := func(dirs ...string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(p.Dir+"/", dir+"/") })
	}
	switch {
	case p.Promised:
		return Public
	case under("internal/test", "cluster/clustertest", "storage/storagetest", "bench/peers"):
		return TestSupport
	case under("cmd", "examples", "bench", "docs"):
		return Programs
	default:
		return Engine
	}
}

// Packages returns the packages of the module in root, except those in the directory messages.
func Packages(root string) ([]Package, error) {
	promised, err := readPromised(root)
	if err != nil {
		return nil, err
	}
	var all []Package
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		name := d.Name()
		if path != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "messages" || name == "tools") {
			return filepath.SkipDir
		}
		_, err = build.ImportDir(path, 0)
		if none := (*build.NoGoError)(nil); errors.As(err, &none) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the package in %s: %w", path, err)
		}
		dir, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		dir = filepath.ToSlash(dir)
		all = append(all, Package{dir, slices.Contains(promised, dir)})
		return nil
	})
	return all, err
}
