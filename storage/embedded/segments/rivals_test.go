package segments

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// TestCopiesOfACluster lets two stores, which accept each other's positions, write in random bursts. Somebody must
// notice, and no chain may pass for one history if it has the commits of both.
func TestCopiesOfACluster(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 12) {
		synctest.Test(t, func(t *testing.T) {
			w, r := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			nodes := []*node{w.start(false), w.start(false)}
			w.work(30 * time.Second)
			clone := newWorld(t)
			w.mu.Lock()
			clone.dir = w.dir
			clone.log = slices.Clone(w.log)
			clone.backups = slices.Clone(w.backups)
			w.mu.Unlock()
			for range r.IntN(3) {
				w.commit("copy 0")
			}
			w.rest(time.Second)
			nodes = append(nodes, clone.start(false), clone.start(false))
			copies := []*world{w, clone}
			for i := range 8 {
				for range 1 + r.IntN(8) {
					copies[i%2].commit(fmt.Sprint("copy ", i%2))
				}
				w.rest(time.Duration(r.IntN(40)) * time.Second)
			}
			w.rest(baseEvery + time.Minute)
			if !slices.ContainsFunc(nodes, func(n *node) bool {
				_, err := n.shipper.Status()
				return errors.Is(err, errTwoWriters)
			}) {
				t.Error("no node reports the second writer")
			}
			for i, c := range copies {
				backups, _ := c.counts()
				if backups > 5 {
					t.Errorf("copy %d has made %d backups", i, backups)
				}
				for b := range backups {
					keys, _, _ := w.follow(c.backup(b), time.Time{})
					own := slices.Contains(keys, fmt.Sprint("copy ", i)) || c.backup(b).Chain != firstChain(testSource)
					if own && slices.Contains(keys, fmt.Sprint("copy ", 1-i)) && w.list().CheckWriters(t.Context(), c.backup(b).Chain, End().Position) == nil {
						t.Errorf("backup %d of copy %d continues with %s", b, i, strings.Join(keys[max(0, len(keys)-20):], ", "))
					}
				}
			}
		})
	}
}
