package command

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAPollOfManySourcesIsCheap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(stamps)
		for i := range 1000 {
			disk[strconv.Itoa(i)] = fileStamp{modified: int64(i), isFile: true}
		}
		w := watchSources(func() stamps { return maps.Clone(disk) })
		w.stamp = func(path string) fileStamp {
			time.Sleep(10 * time.Microsecond)
			return disk[path]
		}
		start := time.Now()
		if w.poll() || time.Since(start) > devPoll/200 {
			t.Errorf("an idle poll has found a change, or taken too long: %v", time.Since(start))
		}
		for i, limit := range []int{11, 1} { // the second change of a file is found at once
			disk["0"] = fileStamp{modified: int64(1000 + i), isFile: true}
			for polls := 1; !w.poll(); polls++ {
				if polls == limit {
					t.Fatalf("change %d was not found in %d polls", i, polls)
				}
			}
		}
	})
}

func TestOnlyTheUsersSavesAreChanges(t *testing.T) {
	dir := t.TempDir()
	const poll = "package app\nimport \"github.com/quern-io/quern/grains\"\n//quern:kind\ntype Poll struct{}\nfunc (*Poll) Vote(*grains.Turn) {}\n"
	writeFiles(t, dir, map[string]string{"poll.go": poll, "page/index.html": "", ownCopy + "/node.go": ""})
	s, copied := new(sources), filepath.Join(dir, ownCopy)
	s.add(listedPackage{Dir: dir, EmbedPatterns: []string{"all:page"}, Module: &listedModule{Path: "app", Dir: dir, Main: true}})
	s.add(listedPackage{Dir: copied, Module: &listedModule{Path: "quern", Dir: copied}})
	w := watchSources(s.scan)
	written, _, err := s.generate(io.Discard)
	if err != nil || len(written) != 1 {
		t.Fatal(written, err)
	}
	w.accept(written)
	writeFiles(t, dir, map[string]string{
		".#poll.go": "", "poll_test.go": "", "page/.index.html.swp": "", "page/index.html~": "", "page/.DS_Store": "", ownCopy + "/node.go": "new",
	})
	if w.rescan() {
		t.Error("a file of the generator, of an editor or of Quern's copy counts as a change")
	}
	if err := os.Remove(written[0]); err != nil || !w.rescan() {
		t.Errorf("the removal of the generated file is no change: %v", err)
	}
}

func TestBuildShowsProgressAndErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const problem = "# app\n./main.go:3:1: syntax error\n\tdetail"
		output, input := io.Pipe()
		go func() {
			defer input.Close()
			for range 70 {
				time.Sleep(100 * time.Millisecond)
				fmt.Fprintln(input, "net/http")
			}
			fmt.Fprint(input, problem)
		}()
		var got strings.Builder
		showBuild(&got, output, 90)
		if got.String() != "quern dev: compiling package 30 of at most 90\nquern dev: compiling package 60 of at most 90\n"+problem {
			t.Error(&got)
		}
	})
}

func TestAfreshSparesTheDataOfARunningNode(t *testing.T) {
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	writeFiles(t, dir, map[string]string{
		"report":         fmt.Sprintf(`{"Data": %q}`, data),
		"data/node.json": fmt.Sprintf(`{"pid": %d}`, os.Getpid()),
	})
	s := &devSession{app: newApp(io.Discard, io.Discard), reportFile: filepath.Join(dir, "report"), obstacles: []string{data}}
	if s.answer(afresh) || s.obstaclesAreGone() {
		t.Error("the data of a running node was deleted")
	}
	writeFiles(t, dir, map[string]string{"data/node.json": `{"pid": 2000000000}`})
	if !s.answer(afresh) || !s.obstaclesAreGone() {
		t.Error("the data of a killed node was kept")
	}
}

func TestAfreshKeepsEachOldDirectory(t *testing.T) {
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	s := &devSession{app: newApp(io.Discard, io.Discard), reportFile: filepath.Join(dir, "report")}
	s.obstacles = []string{filepath.Join(dir, "quern_gen.go"), data}
	rounds := []string{"1", "2"}
	for _, n := range rounds {
		writeFiles(t, dir, map[string]string{"report": fmt.Sprintf(`{"Data": %q}`, data), "quern_gen.go": "", "data/backup": n})
		if !s.answer(afresh) || !s.obstaclesAreGone() {
			t.Fatal("the data is still in the way")
		}
	}
	for _, n := range rounds {
		if got, err := os.ReadFile(filepath.Join(data+".old-"+n, "backup")); string(got) != n {
			t.Errorf("backup %s is %q, %v", n, got, err)
		}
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
