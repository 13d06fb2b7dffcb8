//go:build system

package replicated

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
)

// TestSlowMember checks that a replica that reads nothing does not delay the other replicas, and
// catches up later.
func TestSlowMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		own := g.leader()
		slow := (own + 1) % 3
		g.raise(own, 1, 1)
		g.network.stall(uint64(slow)+1, true)
		large := string(make([]byte, 1<<20))
		began := time.Now()
		for i := range 200 {
			if v := g.commit(own, 1, 1, fmt.Sprint(i%10), fmt.Sprint(i, large)); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("commits took %v", took)
		}
		time.Sleep(time.Minute)
		g.network.stall(uint64(slow)+1, false)
		if value, err := g.read(slow, 1, "9"); value != fmt.Sprint(199, large) || err != nil {
			t.Errorf("it has %.10q, %v", value, err)
		}
	})
}
