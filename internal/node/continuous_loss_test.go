package node_test

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// segments returns the paths of the segments in the target.
func (a *archive) segments() (paths []string) {
	a.must(segments.Dir{FS: a.disk, Path: "/backups"}.Walk(a.Context(), "log/", "", func(key string) bool {
		paths = append(paths, "/backups/"+key)
		return true
	}))
	return paths
}

func (a *archive) lastSegment() string {
	all := a.segments()
	return all[len(all)-1]
}

// TestRestoreWarnsOfUnloggedHistory goes back from later histories of which the log lacks a part.
func TestRestoreWarnsOfUnloggedHistory(t *testing.T) {
	t.Parallel()
	backUp := func(a *archive, n *single) {
		a.add(n)
		_, err := n.Backup(a.Context(), "/backups")
		a.must(err)
		a.add(n)
	}
	for name, later := range map[string]func(a *archive){
		"a restored store": func(a *archive) {
			data, _ := a.restore("/backups", time.Time{})
			backUp(a, a.open(data, continuously))
		},
		"a restored store without a log": func(a *archive) {
			data, _ := a.restore("/backups", time.Time{})
			backUp(a, a.open(data))
		},
		"the log is turned off": func(a *archive) { backUp(a, a.open("/data")) },
		"the end of the log is lost": func(a *archive) {
			earlier := len(a.segments())
			backUp(a, a.open("/data", continuously))
			for _, path := range a.segments()[earlier:] {
				a.must(a.disk.Remove(path))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inArchive(t, func(a *archive) {
				n := a.open("/data", continuously)
				at := a.add(n)
				backUp(a, n)
				a.must(n.Close(a.Context()))
				if _, b := a.restore("/backups", at); b.History.Incomplete {
					a.Error("a whole log is reported as incomplete")
				}
				later(a)
				if _, b := a.restore("/backups", at); !b.History.Incomplete {
					a.Error("the restore does not warn")
				}
			})
		})
	}
}

// TestLogBeginsWithTheBackupThatTakesOver purges a grain right after that backup.
func TestLogBeginsWithTheBackupThatTakesOver(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		before := a.ring(n, "purged", 5)
		a.pass(time.Second)
		a.must(n.Close(a.Context()))
		data, _ := a.restore("/backups", time.Time{})
		n = a.open(data, continuously)
		_, err := n.Backup(a.Context(), "/backups")
		a.must(err)
		a.purgeTill(n, "purged")
		a.pass(2 * time.Second)
		if _, b := a.restore("/backups", before); b.History.Purges != 1 {
			a.Errorf("the restore reports %+v, want one purge", b.History)
		}
		if findings, _ := a.report(n); strings.Contains(findings, "backup") {
			a.Errorf("the findings are %q", findings)
		}
	})
}

func TestLossInTheTargetIsReportedAndRepaired(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]func(a *archive) string{
		"everything": func(*archive) string { return "/backups" },
		"the log":    func(*archive) string { return "/backups/log" },
		"a segment":  func(a *archive) string { return a.segments()[1] },
		"the backup": func(a *archive) string {
			b, err := a.dryRun(time.Time{})
			a.must(err)
			return b.Path
		},
	} {
		for load, writes := range map[string]int64{"busy": 32, "idle": 0} {
			t.Run(name+" "+load, func(t *testing.T) {
				inArchive(t, func(a *archive) {
					n := a.open("/data", continuously)
					a.add(n)
					a.add(n)
					a.must(a.disk.RemoveAll(lost(a)))
					for range writes {
						a.add(n)
					}
					if writes == 0 {
						a.pass(10 * time.Minute)
					}
					findings, metrics := a.report(n)
					if !strings.Contains(findings, "has a gap") || !strings.Contains(metrics, "quern_backup_gaps_total 1\n") {
						a.Errorf("the findings are %q, or the gap is not counted once", findings)
					}
					a.wantCount("/backups", time.Time{}, 2+writes, 0)
				})
			})
		}
	}
}

func TestDamageThatHistoryFindsIsRepaired(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		before := a.ring(n, "a", 1)
		a.pass(time.Second)
		a.ring(n, "a", 2)
		a.pass(time.Second)
		a.replaceFile(a.lastSegment(), []byte("damage"))
		_, err := n.ListHistory(a.Context(), tillHistory("a", before))
		a.wantFailure(err, failure.ConditionFailed, "damaged")
		a.pass(2 * time.Second)
		if findings, _ := a.report(n); !strings.Contains(findings, "has a gap") {
			a.Errorf("the findings are %q", findings)
		}
		a.restore("/backups", time.Time{})
	})
}

var lagMetric = regexp.MustCompile(`quern_backup_lag_seconds (\S+)`)

func (a *archive) wantLag(n *node.Node, least, most float64) {
	a.Helper()
	var text strings.Builder
	n.Metrics().WritePrometheus(&text)
	lag, err := strconv.ParseFloat(lagMetric.FindStringSubmatch(text.String())[1], 64)
	if err != nil || lag < least || lag > most {
		a.Errorf("the lag is %v s, %v; want %v to %v", lag, err, least, most)
	}
}

func TestLagOutlastsRestarts(t *testing.T) {
	inArchive(t, func(a *archive) {
		n := a.open("/data", continuously)
		a.add(n)
		a.must(n.Close(a.Context()))
		// A file in place of the target can be neither read nor written.
		a.must(a.disk.Rename("/backups", "/away"))
		a.must(a.disk.Link("/data/LOCK", "/backups"))
		for range 4 {
			n = a.open("/data", continuously)
			a.add(n)
			a.pass(9 * time.Second)
			a.must(n.Close(a.Context()))
		}
		n = a.open("/data", continuously)
		a.wantLag(n.Node, 40, 41)

		a.must(errors.Join(a.disk.Remove("/backups"), a.disk.Rename("/away", "/backups")))
		a.pass(10 * time.Second)
		a.wantLag(n.Node, 0, 1)
		a.must(errors.Join(n.Close(a.Context()), a.disk.RemoveAll("/backups"), a.disk.Link("/data/LOCK", "/backups")))
		a.wantLag(a.open("/data", continuously).Node, 0, 1)
	})
}

// TestNewNodeAdoptsTheLag adds a node to a cluster whose target is down.
func TestNewNodeAdoptsTheLag(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		p := newPayments(w.T, 1)
		var down atomic.Bool
		for i := range w.disks {
			w.disks[i] = p.connect(&down)
		}
		w.kinds = p.kinds
		w.adjust = func(c *node.Config) {
			continuously(c)
			c.DataDir = "/" + c.Node
		}
		all := w.openAll("", "", "")
		w.pass(20 * time.Second)
		all[2].Kill()
		down.Store(true)
		p.pay(all[0], 1)
		w.pass(40 * time.Second)
		p.must(p.disk.RemoveAll("/n3/backup.behind"))
		p.must(p.disk.RemoveAll("/backups/log"))
		n, err := w.open(3, "")
		p.must(err)
		w.pass(5 * time.Second)
		p.wantLag(n.Node, 40, 120)
	})
}

func TestDryRunListsNoTimeBeyondDamage(t *testing.T) {
	inArchive(t, func(a *archive) {
		n := a.open("/data", continuously)
		a.add(n)
		whole := time.Now()
		a.add(n)
		damaged := a.lastSegment()
		a.add(n)
		a.replaceFile(damaged, []byte("damage"))
		for _, periods := range []int{1, 2} { // the damage is after the newest backup, and then before it
			b, _ := a.dryRun(time.Time{})
			if got := b.History.Periods; len(got) != periods || !got[0].To.Equal(whole) {
				a.Errorf("the periods are %v; want %d, of which the first ends at %v", got, periods, whole)
			}
			_, err := n.Backup(a.Context(), "/backups")
			a.must(err)
		}
	})
}
