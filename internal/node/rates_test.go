package node

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

func TestALimitRemembersFewClients(t *testing.T) {
	t.Parallel()
	l := newRateLimit(kind.Rate{Calls: 2, Per: time.Hour})
	const greedy, crowd = 0, maxRateClients + 5000
	l.count(greedy, 0)
	for client := range uint64(crowd) {
		l.count(client, 0)
	}
	if len(l.fullAt) != maxRateClients || l.wait(greedy, 0) != 30*time.Minute {
		t.Errorf("the limit has %d clients, and the greedy one waits for %v", len(l.fullAt), l.wait(greedy, 0))
	}
	l.count(crowd, time.Hour)
	if len(l.fullAt) >= maxRateClients {
		t.Error("the limit has kept all idle clients")
	}
}
