//go:build long

package crash

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/s3proc"
)

// TestPutBackFromABucket puts several groups of counters back from a real S3 server, while other counters are
// under load and must lose nothing.
func TestPutBackFromABucket(t *testing.T) {
	const damaged, callers = 2500, 50
	s := s3proc.Start(t)
	at := ready(t, serve(t, dataFolder(t), "--backup-dir", "s3://backups/shop", "--backup-continuous")).GRPC
	c := dial(t, at)
	poll.Within(t, patience, "the first backup", func() bool { return len(finishedIn(t, s, "shop")) == 1 })
	// add adds to each counter, and checks the sum.
	add := func(delta, want int64) {
		var running sync.WaitGroup
		for first := range callers {
			running.Go(func() {
				for i := first; i < damaged; i += callers {
					if got, err := c.Counter(fmt.Sprint("stock", i)).Add(t.Context(), delta); got != want || err != nil {
						t.Errorf("counter %d is %d, %v; want %d", i, got, err, want)
						return
					}
				}
			})
		}
		running.Wait()
	}
	add(5, 5)
	quern(t, "backup", "--addr", at)
	load := startCounterLoad(t, c)
	time.Sleep(time.Second)
	before := time.Now().Format(time.RFC3339Nano)
	time.Sleep(time.Second)
	add(-100, -95)

	began := time.Now()
	said := quern(t, "grain", "put-back", "counter", "--changed", "--prefix", "stock", "--to", before, "--addr", at)
	took := time.Since(began)
	if !strings.HasSuffix(said, fmt.Sprintf("\n%d put back, 0 unchanged, 0 refused\n", damaged)) {
		t.Errorf("got …%s", said[max(0, len(said)-300):])
	}
	history := quern(t, "grain", "history", "counter", "stock7", "--since", before, "--addr", at)
	load.stop()
	if strings.Count(history, `{"value":5}`) != 2 || strings.Count(history, "\n") != 3 {
		t.Errorf("the history is\n%s", history)
	}
	add(1, 6)
	for i, replies := range load.acknowledged {
		n, err := c.Counter(fmt.Sprint("adder", i)).Get(t.Context())
		if err != nil || int(n) < len(replies) || int(n) > len(replies)+1 {
			t.Errorf("caller %d has %d replies, but its counter is %d, %v", i, len(replies), n, err)
		}
	}
	t.Logf("put %d counters back in %v, beside %d other writes", damaged, took.Round(time.Millisecond), load.total())
}
