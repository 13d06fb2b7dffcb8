//go:build long

package cluster

import (
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
)

// A lockHold is a period in which a caller had a valid lease. The node has granted it between asked and began.
// If the lease had run out by then, ended is before began.
type lockHold struct {
	attempt

	token               uint64
	asked, began, ended time.Time
}

// A lockHistory collects what the callers of a contest have seen, and checks these rules:
//
//   - A lock has no more exclusive holders than permits, and none beside a shared holder.
//   - No token is issued twice, and a token is higher than all that had been received when it was requested.
//   - An owner neither holds nor waits once the lock has applied or refused its release.
//   - Each acknowledged guarded write is applied once, and no other is.
//   - Waiters whose connections do not break are served in the order of the queue.
//
// Its methods may be called concurrently.
type lockHistory struct {
	t         *testing.T
	abandoned atomic.Int64 // the calls that were given up with an unknown outcome

	mu      sync.Mutex // guards the fields below
	holds   []lockHold
	gone    map[string]time.Time // when each owner had left for good
	queues  [][]string
	sums    []int64        // the replies to the guarded writes
	reports map[string]int // by fault
}

func newLockHistory(t *testing.T) *lockHistory {
	t.Helper()
	return &lockHistory{t: t, gone: make(map[string]time.Time), reports: make(map[string]int)}
}

// report fails the test. It prints only the first few cases of each fault.
func (h *lockHistory) report(fault, format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reports[fault]++
	if h.reports[fault] <= 3 {
		h.t.Errorf(fault+": "+format, args...)
	}
}

func (h *lockHistory) held(hold lockHold) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = append(h.holds, hold)
}

func (h *lockHistory) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.holds)
}

func (h *lockHistory) added(sum int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sums = append(h.sums, sum)
}

func (h *lockHistory) left(owner string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.gone[owner] = time.Now()
}

func (h *lockHistory) leftBefore(owner string, moment time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	at, ok := h.gone[owner]
	return ok && at.Before(moment)
}

// look reads a lock, checks that it has no owner that has left, and remembers its queue.
func (h *lockHistory) look(ctx context.Context, lock handles.Lock) error {
	asked := time.Now()
	info, err := lock.Get(ctx)
	if err != nil {
		return err
	}
	owners := slices.Clone(info.Queue)
	for _, holder := range info.Holders {
		owners = append(owners, holder.Owner)
	}
	for _, owner := range owners {
		if h.leftBefore(owner, asked) {
			h.report("held for nobody", "%s has left %s, which is %+v", owner, lock.Key(), info)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queues = append(h.queues, info.Queue)
	return nil
}

// judge checks the whole history, given the final value of the guarded counter. All callers must have ended.
func (h *lockHistory) judge(total int64) {
	h.t.Helper()
	slices.SortFunc(h.holds, func(a, b lockHold) int { return a.began.Compare(b.began) })
	byKey := make(map[string][]lockHold)
	for _, hold := range h.holds {
		byKey[hold.key] = append(byKey[hold.key], hold)
	}
	for key, holds := range byKey {
		h.judgeExclusion(holds, permitsOf(key))
		h.judgeTokens(holds)
	}
	h.judgeWrites(total)
	pairs := h.judgeOrder()
	h.t.Logf("holds=%d abandoned=%d guarded_writes=%d looks=%d ordered_pairs=%d", len(h.holds), h.abandoned.Load(), len(h.sums), len(h.queues), pairs)
	if h.abandoned.Load() == 0 || len(h.sums) == 0 || pairs == 0 {
		h.t.Error("that shows too little")
	}
}

// judgeExclusion checks the holds of one lock, which are sorted by their beginnings.
func (h *lockHistory) judgeExclusion(holds []lockHold, permits int) {
	var open []lockHold
	for _, hold := range holds {
		open = slices.DeleteFunc(append(open, hold), func(o lockHold) bool { return o.ended.Before(hold.began) })
		mixed := slices.ContainsFunc(open, func(o lockHold) bool { return o.shared != open[0].shared })
		if mixed || (len(open) > permits && !open[0].shared) {
			h.report("second holder", "%+v", open)
		}
	}
}

// judgeTokens checks the same holds as judgeExclusion.
func (h *lockHistory) judgeTokens(holds []lockHold) {
	issued := make(map[uint64]bool)
	highest := []uint64{0} // highest[n] is the highest token of the first n holds
	for i, hold := range holds {
		earlier := sort.Search(i, func(j int) bool { return !holds[j].began.Before(hold.asked) })
		if issued[hold.token] || hold.token <= highest[earlier] {
			h.report("old token", "%+v was requested after the token %d", hold, highest[earlier])
		}
		issued[hold.token] = true
		highest = append(highest, max(highest[i], hold.token))
	}
}

// judgeWrites checks that the guarded writes have counted from 1 to total.
func (h *lockHistory) judgeWrites(total int64) {
	slices.Sort(h.sums)
	for i, sum := range append(h.sums, total+1) {
		if sum != int64(i+1) {
			h.report("guarded write", "%d are acknowledged, the counter is %d, and %d follows %d", len(h.sums), total, sum, i)
			return
		}
	}
}

// judgeOrder checks that the tokens rise along each queue, and returns the number of comparisons.
func (h *lockHistory) judgeOrder() (pairs int) {
	tokens := make(map[string]uint64)
	for _, hold := range h.holds {
		if hold.ordered {
			tokens[hold.owner] = hold.token
		}
	}
	for _, queue := range h.queues {
		queue = slices.DeleteFunc(queue, func(owner string) bool { return tokens[owner] == 0 })
		for i := 1; i < len(queue); i++ {
			pairs++
			if tokens[queue[i]] < tokens[queue[i-1]] {
				h.report("out of order", "%s has overtaken %s", queue[i], queue[i-1])
			}
		}
	}
	return pairs
}
