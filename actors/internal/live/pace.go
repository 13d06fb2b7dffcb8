package live

import "time"

// The limits of reads in progress. A read is queued until it has had its turn, and may then still
// wait for a commit or for entries from the store.
const (
	topicQueued, topicReads = 1, 32
	shardQueued, shardReads = 4, 256
)

// The prices in a topic's budget. The budget grows by one second per second.
const (
	// turnWeight multiplies the time that a read spends in its turn, so that the reads of one topic
	// take at most a quarter of the shard's time.
	turnWeight = 4
	// replyCost is the price of answering one poll, and the minimum price of a read. Without this
	// price, sending entries one by one to many followers would use up the processors and slow down
	// the writers.
	replyCost = 50 * time.Microsecond
	// crowdCost is the price of each reply from one read beyond the first crowd replies. A reply on
	// a connection of its own takes about a quarter of that time. A small audience gets the lower
	// price so that it can receive 100 changes a second without a pause.
	crowd, crowdCost = 128, 150 * time.Microsecond
	// maxRepliesCost limits the price of the replies from one read. It therefore bounds the topic's
	// pause, however many followers there are.
	maxRepliesCost = 250 * time.Millisecond
	// burst is the amount that a topic may spend in advance.
	burst = 50 * time.Millisecond
)

// repliesCost returns the price of answering n polls from one read.
func repliesCost(n int) time.Duration {
	return min(time.Duration(min(n, crowd))*replyCost+time.Duration(max(0, n-crowd))*crowdCost, maxRepliesCost)
}

// A load counts the reads in progress of a topic or a shard.
type load struct{ queued, reads int32 }

func (l *load) add(queued, reads int32) { l.queued, l.reads = l.queued+queued, l.reads+reads }

func (l *load) below(queued, reads int32) bool { return l.queued < queued && l.reads < reads }

// budget is a token bucket.
type budget struct {
	repaid time.Time   // when all that has been spent will have been earned
	pause  *time.Timer // runs while the topic waits for its budget
}

// charge takes an amount from a topic's budget.
func (tb *Table) charge(t *topic, cost time.Duration) {
	if !tb.hub.cfg.Unpaced {
		t.budget.spend(cost)
	}
}

func (b *budget) spend(cost time.Duration) {
	if now := time.Now(); b.repaid.Before(now) {
		b.repaid = now
	}
	b.repaid = b.repaid.Add(cost)
}

// schedule adds a topic to Table.ready if the topic has a query that is due and may start a read.
func (tb *Table) schedule(t *topic) {
	if t.due.alone() || !t.link.alone() || t.budget.pause != nil || !t.load.below(topicQueued, topicReads) || tb.closed != nil {
		return
	}
	debt := time.Until(t.budget.repaid)
	if debt <= burst {
		tb.ready.push(&t.link)
		return
	}
	t.budget.pause = time.AfterFunc(debt-burst, func() {
		tb.mu.Lock()
		t.budget.pause = nil
		tb.schedule(t)
		tb.startReads()
	})
}
