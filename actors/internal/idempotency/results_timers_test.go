package idempotency

import (
	"slices"
	"testing"
)

func TestTimersFireAtFixedTimes(t *testing.T) {
	t.Parallel()
	const retention, interval = 8000, 1000
	var ts, reloaded ResultTimers
	ts.Want(retention)
	_, first := ts.Take("a", 0, retention)
	if first < retention || first >= retention+interval {
		t.Fatalf("the timer is due at %d", first)
	}
	reloaded.Want(first)
	if _, again := reloaded.Take("a", 10, retention); again != first {
		t.Errorf("a reloaded grain adds the timer %d beside %d", again, first)
	}
	ts.Want(first + 1)
	if deleted, added := ts.Take("a", 20, retention); deleted != nil || added != 0 {
		t.Errorf("a later result deletes %v, and adds %d", deleted, added)
	}

	for range 2 {
		if !ts.Fire(first) || !ts.Waiting() {
			t.Fatal("a due timer does not wait for a scan")
		}
	}
	if deleted, _ := ts.Take("a", first, retention); deleted != nil {
		t.Errorf("%v is deleted before its scan has ended", deleted)
	}
	ts.Replace(first)
	ts.Want(first + 1)
	if deleted, added := ts.Take("a", first, retention); !slices.Equal(deleted, []int64{first}) || added != first+interval {
		t.Errorf("the end of the scan deletes %v, and adds %d", deleted, added)
	}
	if ts.Fire(first - interval) {
		t.Error("a timer from before the scan needs another scan")
	}
}
