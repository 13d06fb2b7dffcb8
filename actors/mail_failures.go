package actors

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/workers"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A shard tracks which of its grains have a stored message that has failed or was refused. Each
// activation builds that list from the store (see mail_survey.go), and each commit keeps the list
// up to date.

const (
	// ListedTroubles is the maximum number of grains with failed or refused messages that an
	// activity report lists.
	ListedTroubles = 1000
	// surveyTimeout is how long Activity waits for shards whose survey is not finished.
	surveyTimeout = 500 * time.Millisecond
)

// inboxFailure summarizes the failed and refused messages of one inbox. The zero value means that
// the inbox has no such messages.
type inboxFailure struct {
	why              string
	at               int64
	refused, failing bool
	unserved         bool // a stand-in has marked a message; see mail_unserved.go
}

// failedOrRefused reports whether the message has failed, or was refused and waits for an
// operator.
func (msg *message) failedOrRefused() bool { return msg.GetFailure() != "" || msg.kept() }

// add includes a message in the summary. The reason of a refusal takes precedence over the reason
// of a failure.
func (t *inboxFailure) add(msg *message, at int64) {
	switch {
	case !msg.failedOrRefused():
		return
	case msg.kept() && !t.refused:
		t.refused, t.why = true, record.ShortReason(record.RefusalOf(msg.GetRefusal()).Error())
	case t.why == "":
		t.why = record.ShortReason(msg.GetFailure())
	}
	t.unserved = t.unserved || msg.awaitsKind()
	t.failing = t.failing || t.unserved || msg.GetFailures() >= record.KeepsFailing
	t.at = max(t.at, at)
}

// failureChange is the summary that a grain's inbox has once a commit is durable.
type failureChange struct {
	id keyID
	inboxFailure
}

// noteFailures summarizes the failures of an inbox that is being committed. The summary is
// published when the commit is durable.
func (ml *mail) noteFailures(g *grain, ib *inbox) {
	change := failureChange{id: g.address()}
	for _, msg := range ib.messages {
		change.add(msg, ml.shard.now())
	}
	for _, group := range ib.agenda.troubled {
		for msg := range group {
			change.add(msg, ml.shard.now())
			break
		}
	}
	ml.failureChanges = append(ml.failureChanges, change)
}

// failureTable has an entry for each grain with failed or refused messages, in the current
// activation of a shard. Its methods may be called concurrently.
type failureTable struct {
	mu               sync.Mutex
	grains           map[keyID]inboxFailure
	refused, failing int
	survey           *survey // nil if none is pending
	complete         bool    // a survey has finished
}

// reset empties the table and sets its pending survey, which may be nil.
func (t *failureTable) reset(next *survey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.survey != nil {
		close(t.survey.done)
	}
	t.grains = nil
	t.refused = 0
	t.failing = 0
	t.survey, t.complete = next, false
}

// committed applies the changes of a durable commit.
func (t *failureTable) committed(changes []failureChange) {
	if len(changes) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range changes {
		t.set(c.id, c.inboxFailure)
		if t.survey != nil {
			t.survey.outdated[c.id] = true
		}
	}
}

// surveyed adds the results of a survey, except for grains that a commit has changed in the
// meantime.
func (t *failureTable) surveyed(v *survey, found map[keyID]inboxFailure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.survey != v {
		return
	}
	for id, one := range found {
		if !v.outdated[id] {
			t.set(id, one)
		}
	}
	close(v.done)
	t.survey, t.complete = nil, true
}

// stuckGrains returns the grains that have a stuck message. It returns false if they are not known yet,
// or if there may be more of them than the limit.
func (t *failureTable) stuckGrains(limit int) (stuck []keyID, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.refused + t.failing; !t.complete || n == 0 || n > limit {
		return nil, t.complete && n == 0
	}
	for id, one := range t.grains {
		if one.refused || one.failing {
			stuck = append(stuck, id)
		}
	}
	return stuck, true
}

// unserved reports whether an inbox is known to have a message that a stand-in has marked.
func (t *failureTable) unserved(id keyID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.grains[id].unserved
}

// set replaces the entry of a grain. The caller must hold t.mu.
func (t *failureTable) set(id keyID, to inboxFailure) {
	t.count(t.grains[id], -1)
	t.count(to, 1)
	switch {
	case to == inboxFailure{}:
		delete(t.grains, id)
	case t.grains == nil:
		t.grains = map[keyID]inboxFailure{id: to}
	default:
		t.grains[id] = to
	}
}

func (t *failureTable) count(one inboxFailure, n int) {
	if one.refused {
		t.refused += n
	}
	if one.failing {
		t.failing += n
	}
}

func (t *failureTable) pending() *survey {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.survey
}

// failureCounts returns the number of grains that have a refused message, and the number that have
// a message that keeps failing.
func (r *Runtime) failureCounts() (refused, failing int) {
	for _, s := range r.shards {
		t := &s.published.Load().mail.failures
		t.mu.Lock()
		refused, failing = refused+t.refused, failing+t.failing
		t.mu.Unlock()
	}
	return refused, failing
}

// reportFailures counts the grains with failed or refused messages on all shards, and lists the
// grains with the most recent failures in the given report.
func (r *Runtime) reportFailures(ctx context.Context, out *quernv1.NodeActivity) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	var latest latestFailures
	for _, s := range r.shards {
		t := &s.published.Load().mail.failures
		if v := t.pending(); v != nil {
			if !workers.Receive(ctx, v.done) {
				out.UncountedShards++
			}
		}
		t.mu.Lock()
		out.TroubledGrains += uint64(len(t.grains))
		for id, one := range t.grains {
			latest.add(failureChange{id, one})
		}
		t.mu.Unlock()
	}
	refused, failing := r.failureCounts()
	out.RefusedGrains, out.FailingGrains = uint64(refused), uint64(failing)
	latest.cut()
	for _, one := range latest {
		out.Troubles = append(out.Troubles, &quernv1.MessageTrouble{Kind: one.id.kind, Key: one.id.key, Refused: one.refused, Why: one.why, AtMs: one.at})
	}
}

// latestFailures selects the ListedTroubles most recent failures from any number of failures, in
// bounded memory.
type latestFailures []failureChange

func (l *latestFailures) add(one failureChange) {
	if *l = append(*l, one); len(*l) >= 4*ListedTroubles {
		l.cut()
	}
}

func (l *latestFailures) cut() {
	slices.SortFunc(*l, func(x, y failureChange) int {
		return cmp.Or(cmp.Compare(y.at, x.at), cmp.Compare(x.id.key, y.id.key), cmp.Compare(x.id.kind, y.id.kind))
	})
	*l = (*l)[:min(len(*l), ListedTroubles)]
}

// stuck reports whether the message needs an operator's attention.
func (msg *message) stuck() bool { return record.Stuck(&msg.MessageRecord) }

// A node names at most namedInboxes inboxes of a shard, and namedBytes of their keys in total.
const (
	namedInboxes = 256
	namedBytes   = 1 << 20
)

// StuckInboxes locates the stuck messages of the shards that this node serves. It omits a shard if it
// cannot name all of that shard's inboxes that have such a message.
func (r *Runtime) StuckInboxes() (shards []*quernv1.StuckInboxes) {
	room := namedBytes
	for _, s := range r.shards {
		grains, known := s.published.Load().mail.failures.stuckGrains(namedInboxes)
		if !known || !s.ownership.isReady() {
			continue
		}
		one := &quernv1.StuckInboxes{Shard: s.id}
		size := 0
		for _, id := range grains {
			prefix := record.AppendMailPrefix(nil, id.kind, id.key)
			one.Prefixes = append(one.Prefixes, prefix)
			size += len(prefix)
		}
		if size <= room {
			slices.SortFunc(one.GetPrefixes(), bytes.Compare)
			shards = append(shards, one)
			room -= size
		}
	}
	return shards
}
