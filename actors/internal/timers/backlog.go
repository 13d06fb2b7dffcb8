package timers

import (
	"context"
	"time"
)

// pageTimeout is the longest time that one page may delay the pages of other shards. A page can
// take longer if it waits for the store or for its shard, or if the machine is busy with calls.
// None of these delays should starve the other shards' timers.
const pageTimeout = 20 * time.Millisecond

// Backlog is the queue of a node's shards that have more than one page of due timers.
//
// Many timers may be due at the same time, for example after an outage or at midnight. If all
// shards ran their timers as fast as possible, calls would have to queue behind the timers for
// store reads and for processors. Shards with a backlog therefore alternate, running one page each.
type Backlog struct {
	behind chan *Place // has room for all shards
}

// NewBacklog returns an empty queue for the given number of shards.
func NewBacklog(shards int) *Backlog {
	return &Backlog{behind: make(chan *Place, shards)}
}

// Run lets the shards in the queue run their next page, one shard at a time, until ctx ends. The number of
// concurrent calls of Run is the number of pages that run at the same time.
func (b *Backlog) Run(ctx context.Context) {
	timeout := time.NewTimer(pageTimeout)
	defer timeout.Stop()
	for {
		var p *Place
		select {
		case p = <-b.behind:
		case <-ctx.Done():
			return
		}
		done := make(chan struct{})
		p.post(func() {
			p.queued = false
			p.pageDone = done
			p.table.startRead()
		})
		timeout.Reset(pageTimeout)
		select {
		case <-done:
		case <-timeout.C:
		case <-ctx.Done():
			return
		}
	}
}

// Place is a shard's entry in a [Backlog]. It outlives activations, because the queue has room for only one
// entry per shard. Apart from its first two fields, it belongs to the shard's turns.
type Place struct {
	backlog *Backlog
	post    func(event func())

	table *Table // belongs to the current activation
	// Invariant: the place is in the queue at most once, and only while queued is set.
	queued bool
	// pageDone, if not nil, is closed when the turns of the shard's current page have run.
	pageDone chan<- struct{}
}

// Init attaches the place to its queue. The function post runs an event in the shard's turn, whichever
// activation is current by then.
func (p *Place) Init(b *Backlog, post func(event func())) {
	p.backlog = b
	p.post = post
}

// NextPage requests the next page once the turns of the previous page have run. The shard calls it after
// each quantum. If calls keep the shard crowded, Sweep requests the page instead.
func (t *Table) NextPage() {
	if t.fresh { // the turns of the page have asked for their grains
		_, t.lastLoad = t.shard.Loads()
		t.fresh = false
	}
	if t.cursor != nil || t.place.pageDone != nil {
		t.endPage()
	}
}

func (t *Table) endPage() {
	if t.reading || t.shard.Crowded() {
		return
	}
	if p := t.place; p.pageDone != nil {
		close(p.pageDone)
		p.pageDone = nil
	}
	t.fallBehind()
}

// fallBehind queues the shard for its next page, if there is one.
func (t *Table) fallBehind() {
	p := t.place
	if t.cursor != nil && !p.queued && !t.reading && !t.shard.Stopping() && !t.saturated() {
		p.queued = true
		p.backlog.behind <- p
	}
}
