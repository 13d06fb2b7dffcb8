package messaging

import (
	"sync"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// FailureSummary summarizes the failed and refused messages of one inbox. The zero value means that the inbox has
// no such messages.
type FailureSummary struct {
	why              string
	at               int64
	refused, failing bool
	unserved         bool // a node that does not serve the kind has marked a message
}

// Add includes a message, with the time of its failure. The reason of a refusal takes precedence over the
// reason of a failure.
func (s *FailureSummary) Add(msg *storev1.MessageRecord, at int64) {
	if !record.FailedOrRefused(msg) {
		return
	}
	if record.Kept(msg) && !s.refused {
		s.refused = true
		s.why = record.ShortReason(record.RefusalOf(msg.GetRefusal()).Error())
	} else if s.why == "" {
		s.why = record.ShortReason(msg.GetFailure())
	}
	s.unserved = s.unserved || record.AwaitsKind(msg)
	s.failing = s.failing || s.unserved || msg.GetFailures() >= record.KeepsFailing
	s.at = max(s.at, at)
}

// entry is the summary of a grain's inbox.
type entry struct {
	FailureSummary

	grain kind.Address
}

// MonitoredShard is what a FailedMessages needs of its shard.
type MonitoredShard interface {
	host.Shard

	// Seen is like Now, but any goroutine may call it.
	Seen() int64
	// RewriteTimers makes the next commit write the timers of inboxes again. It is called in a turn.
	RewriteTimers(due map[kind.Address]int64)
	// Unpark releases the messages of a grain that were parked without evidence of a crash. It is called in a turn.
	Unpark(grain kind.Address)
}

// FailedMessages has an entry for each grain with failed or refused messages, in one activation of a shard. Its
// exported methods must be called in a turn.
type FailedMessages struct {
	// changes take effect when their commit is durable. Only turns use this field.
	changes   []entry
	inventory inventory
	shard     MonitoredShard
	node      *Monitor

	mu     sync.Mutex // protects the fields below
	grains map[kind.Address]FailureSummary
	// Invariant: refused and failing count the summaries in grains that have these flags.
	refused, failing int
	survey           *survey // nil if none is pending
	complete         bool    // a survey has finished
}

// Init prepares the table of a new activation.
func (t *FailedMessages) Init(s MonitoredShard, n *Monitor) {
	t.shard = s
	t.node = n
	n.tables[s.ID()].Store(t)
}

// Start requests a survey, because the shard begins to serve.
func (t *FailedMessages) Start() {
	if t.node.cfg.HasInboxes {
		v := &survey{done: make(chan struct{}), outdated: make(map[kind.Address]bool)}
		t.reset(v)
		t.loadProof(v)
	}
}

// Reset cancels any pending survey, because the activation ends.
func (t *FailedMessages) Reset() { t.reset(nil) }

// reset empties the table and sets its pending survey, which may be nil.
func (t *FailedMessages) reset(next *survey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.survey != nil {
		close(t.survey.done)
	}
	t.grains = nil
	t.refused = 0
	t.failing = 0
	t.survey = next
	t.complete = false
}

// Note sets the summary that an inbox has once the next commit to end is durable.
func (t *FailedMessages) Note(grain kind.Address, s FailureSummary) {
	t.changes = append(t.changes, entry{s, grain})
}

// Rollback discards the changes of a commit that was not written.
func (t *FailedMessages) Rollback() {
	t.changes = nil
	t.inventory.writer.Rollback()
}

// Committed applies the changes of a durable commit.
func (t *FailedMessages) Committed() {
	t.inventory.writer.Committed()
	if len(t.changes) > 0 {
		t.applyChanges()
	}
}

func (t *FailedMessages) applyChanges() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.changes {
		t.set(c.grain, c.FailureSummary)
		if c.FailureSummary == (FailureSummary{}) {
			t.inventory.resolve(inboxPrefix(c.grain))
		}
		if t.survey != nil {
			t.survey.outdated[c.grain] = true
		}
	}
	t.changes = nil
}

// Unserved reports whether an inbox is known to have a message that waits for a node with its kind.
func (t *FailedMessages) Unserved(grain kind.Address) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.grains[grain].unserved
}

// surveyed adds the results of a survey, except for grains that a commit has changed in the meantime.
func (t *FailedMessages) surveyed(v *survey, found map[kind.Address]FailureSummary) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.survey != v {
		return
	}
	for grain, s := range found {
		if !v.outdated[grain] {
			t.set(grain, s)
		}
	}
	close(v.done)
	t.survey = nil
	t.complete = true
}

func (t *FailedMessages) pendingSurvey() *survey {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.survey
}

// stuckGrains returns the grains that have a stuck message. It returns false if they are not known yet,
// or if there may be more of them than the limit.
func (t *FailedMessages) stuckGrains(limit int) (stuck []kind.Address, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.refused + t.failing; !t.complete || n == 0 || n > limit {
		return nil, t.complete && n == 0
	}
	for grain, s := range t.grains {
		if s.refused || s.failing {
			stuck = append(stuck, grain)
		}
	}
	return stuck, true
}

// set replaces the entry of a grain. t.mu must be locked.
func (t *FailedMessages) set(grain kind.Address, to FailureSummary) {
	t.count(t.grains[grain], -1)
	t.count(to, 1)
	switch {
	case to == FailureSummary{}:
		delete(t.grains, grain)
	case t.grains == nil:
		t.grains = map[kind.Address]FailureSummary{grain: to}
	default:
		t.grains[grain] = to
	}
}

func (t *FailedMessages) count(s FailureSummary, n int) {
	if s.refused {
		t.refused += n
	}
	if s.failing {
		t.failing += n
	}
}
