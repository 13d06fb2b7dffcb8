package replicated

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestScrubCausesNoOutage damages data that nothing but the scrub reads.
func TestScrubCausesNoOutage(t *testing.T) {
	t.Parallel()
	flipLog := func(g *dirTrio, i int) {
		flip(g.T, g.fs[i], g.stores[i].disk.(*dirDisk).log.currentFiles()[0].Path, 100, 0)
	}
	wantServing := func(g *dirTrio, damaged ...int) {
		g.Helper()
		pass(20 * time.Second)
		for _, i := range damaged {
			g.want("the known damage", g.stores[i].KnownDamage(), ErrCorrupt)
			g.put(i, 1)
		}
	}
	bubble.Subtest(t, "the tables of all", func(t *testing.T) {
		g := startDirTrio(t)
		for _, s := range g.stores {
			everything(t, 4, s)
		}
		for _, fs := range g.fs {
			names, _ := fs.List("/data/states")
			table := "/data/states/" + slices.Min(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") }))
			info, err := fs.Stat(table)
			g.check(err)
			flip(t, fs, table, info.Size()-1, 0) // Pebble reads the footer only once
		}
		wantServing(g, 0, 1, 2)
	})
	bubble.Subtest(t, "a log while a replica is away", func(t *testing.T) {
		g := startDirTrio(t)
		g.stop(2)
		flipLog(g, 0)
		wantServing(g, 0)
		g.open(2)
		pass(10 * time.Second)
		g.want("after the return", g.stores[0].Damage(), ErrCorrupt)
		g.check(g.renew(0))
	})
	bubble.Subtest(t, "two logs", func(t *testing.T) {
		g := startDirTrio(t)
		g.stop(2)
		flipLog(g, 0)
		flipLog(g, 1)
		wantServing(g, 0, 1)
		g.open(2)
		wantServing(g, 0, 1)
		g.check(g.stores[0].Compact(t.Context()))
		g.check(g.stores[0].disk.Verify(t.Context()))
	})
}

func TestScrubReadsWholeReplica(t *testing.T) {
	t.Parallel()
	for dir, suffix := range map[string]string{"/data/states/": ".sst", "/data/log/": ".log", "/data/": "FORMAT"} {
		bubble.Subtest(t, suffix, func(t *testing.T) {
			r, err := newDiskRig(1, rigID.member)
			if err != nil {
				t.Fatal(err)
			}
			defer r.disk.Close()
			bubble.Pass(0)
			names, err := r.mem.List(dir)
			if err := errors.Join(err, r.save(), r.disk.Verify(t.Context())); err != nil {
				t.Fatal(err)
			}
			path := dir + slices.Max(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, suffix) }))
			flip(t, r.mem, path, 100, 0)
			bubble.Pass(time.Minute)
			if r.disk.KnownDamage() == nil {
				t.Error("the scrub has reported nothing")
			}
			if err := r.disk.Verify(t.Context()); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), path) {
				t.Errorf("got %v, want damage in %s", err, path)
			}
		})
	}
}
