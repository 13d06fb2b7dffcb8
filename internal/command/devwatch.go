package command

import (
	"cmp"
	"maps"
	"os"
	"slices"
	"time"
)

// The sources are polled, because that works on every system and on shared folders. A poll has a fixed cost,
// however large the project and however slow its file system: it checks the paths that have changed last,
// and then as many of the others, in turn, as its budget allows.
const (
	devPoll     = 400 * time.Millisecond
	pollBudget  = devPoll / 400
	recentPaths = 8
)

// fileStamp changes with a file's content, or with a directory's names. It is zero if the path cannot be read.
type fileStamp struct {
	size, modified int64
	isFile         bool
}

func stampOf(path string) fileStamp {
	info, err := os.Stat(path)
	if err != nil {
		return fileStamp{}
	}
	return fileStamp{info.Size(), info.ModTime().UnixNano(), !info.IsDir()}
}

// stamps holds the stamps of source files, and of the directories in which more can appear.
type stamps map[string]fileStamp

func (s stamps) add(path string) { s[path] = stampOf(path) }

func (s stamps) files() stamps {
	files := maps.Clone(s)
	maps.DeleteFunc(files, func(_ string, of fileStamp) bool { return !of.isFile })
	return files
}

// sourceWatch notices changes of the sources. It is not safe for concurrent use.
type sourceWatch struct {
	scan  func() stamps
	stamp func(path string) fileStamp
	known stamps
	// recent and others divide the known paths, and next is the index in others at which a poll continues.
	recent, others []string
	next           int
}

func watchSources(scan func() stamps) *sourceWatch {
	w := &sourceWatch{scan: scan, stamp: stampOf}
	w.rescan()
	return w
}

// rescan checks all sources, and reports whether a file has changed since the last time.
func (w *sourceWatch) rescan() bool {
	before := w.known
	w.known = w.scan()
	paths := slices.SortedFunc(maps.Keys(w.known), func(x, y string) int { return cmp.Compare(w.known[y].modified, w.known[x].modified) })
	n := min(len(paths), recentPaths)
	w.recent, w.others = paths[:n], paths[n:]
	return !maps.Equal(before.files(), w.known.files())
}

// accept makes the present content of some files count as unchanged. Call it for files that the generator
// has just written.
func (w *sourceWatch) accept(paths []string) {
	if len(paths) == 0 {
		return
	}
	now := w.scan()
	for _, path := range paths {
		w.known[path] = now[path] // zero if the file is no source
	}
}

// poll checks some of the sources, and reports whether it has found a change.
func (w *sourceWatch) poll() bool {
	differs := func(path string) bool { return w.stamp(path) != w.known[path] }
	start := time.Now()
	if slices.ContainsFunc(w.recent, differs) {
		return w.rescan()
	}
	for range w.others {
		w.next = (w.next + 1) % len(w.others)
		if differs(w.others[w.next]) {
			return w.rescan()
		}
		if time.Since(start) >= pollBudget {
			break
		}
	}
	return false
}
