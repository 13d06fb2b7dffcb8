package arch

import (
	"slices"
	"strings"
	"testing"
)

// engine lists the directories from which internal/node assembles a node.
var engine = []string{"actors", "cluster", "server", "storage"}

// TestInternalHasFloors takes each directory of internal as a whole, with its subdirectories. No such
// directory may be in an import cycle with the engine or with the others.
func TestInternalHasFloors(t *testing.T) {
	t.Parallel()

	imports := readImports(t)
	uses := make(map[string][]string)
	for dir := range imports {
		from := floorOf(dir)
		for reached := range reachable(imports, dir) {
			to := floorOf(reached)
			if from != "" && to != "" && to != from {
				uses[from] = append(uses[from], to)
			}
		}
	}
	if !slices.Contains(uses["internal/node"], "the engine") {
		t.Fatal("found no imports of the engine")
	}
	for floor := range uses {
		for reached, chain := range reachable(uses, floor) {
			if slices.Contains(uses[reached], floor) {
				t.Errorf("import cycle: %s → %s", strings.Join(chain, " → "), floor)
			}
		}
	}
}

// floorOf returns the directory of internal that contains a package, or "the engine". It returns "" for
// test support and for all other packages.
func floorOf(dir string) string {
	switch {
	case under(dir, "internal/test"), strings.HasSuffix(dir, "test"):
		return ""
	case slices.Contains(engine, top(dir)):
		return "the engine"
	case top(dir) == "internal":
		return "internal/" + top(strings.TrimPrefix(dir, "internal/"))
	default:
		return ""
	}
}
