package live

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// linger is the minimum time for which a topic outlives its last poll.
const linger = 2 * time.Second

// Table holds the polls of one shard. Its methods may be called concurrently.
type Table struct {
	hub   *Hub
	shard uint32
	// inUse is set while there are topics, so that the turns of a shard without topics need not lock mu.
	inUse atomic.Bool
	// inherited is the time of the latest call of Inherit, or nil.
	inherited atomic.Pointer[time.Time]

	mu      sync.Mutex // protects the fields below, and all topics, queries and polls
	topics  map[topicKey]*topic
	queries map[queryKey]*query
	version uint64      // the last version that a topic was given
	ready   link[topic] // the topics that wait until the shard has room for another read
	load    load
	closed  error
}

type topicKey struct {
	kind, key string
	followers bool
}

// topic holds either the watchers or the followers of a grain.
type topic struct {
	topicKey

	link    link[topic] // in Table.ready, or in no list
	version uint64
	// A query that is not being read is in one of these lists.
	due, idle link[query]
	queries   int
	load      load
	budget    budget
	// expiry runs while the topic may have no queries. The field "used" is set if the topic has
	// lost its last query since that timer started.
	expiry *time.Timer
	used   bool
	// personal lists the methods whose handlers have read the caller or the metadata.
	personal []string
	changes  changes
	// first is the topic's first version, and purged its version after the latest purge of the grain, or 0.
	first, purged uint64
	// bases holds the bases of some queries whose watchers have got a reply, and are about to poll again.
	bases map[queryKey]*basis
}

type queryKey struct {
	topic           *topic
	method, request string
	encoding        quernv1.Encoding
	strict          bool
	// Polls that have a caller or metadata either share a query with all other such polls, or have a
	// query for their encoded callinfo.Info.
	shared bool
	info   string
}

// query holds the polls of a topic that have equal requests.
type query struct {
	queryKey

	link link[query] // in topic.due or topic.idle, or in no list during a read
	read *Read       // the read in progress, or nil
	// idleAt is the topic's version when the query joined topic.idle. The query is in that list for
	// as long as the topic has that version.
	idleAt uint64
	// version is the version of all polls in the list named current. Those polls become stale with the
	// topic's next change, but stay in that list until refresh moves them.
	version        uint64
	current, stale link[Poll]
	// joined is set if a poll without a reply has been added since the latest read began.
	joined bool
	// resumed is set once the query has had a poll with a reply.
	resumed bool
	// digest, unless it is empty, is the digest of all polls in the two lists.
	digest []byte
	basis  *basis // of the latest read; may be nil
}

// Poll is a poll that has been submitted.
type Poll struct {
	link    link[Poll] // in a list of its query or of the query's read
	table   *Table
	query   *query // nil once the poll has been removed
	version uint64
	digest  []byte
	info    *callinfo.Info // the caller and the metadata of a watcher, or nil
	out     *quernv1.GrainServicePollResponse
	done    op.Completer
	timeout *time.Timer
	visitor *visitor // nil unless the method is a query method
	weight  int32
	expired bool // the poll was stale when its time ran out, and ends with its next read
}

// Submit starts a poll. The argument kind is the name under which the grain's kind is stored, and info
// may be nil. The completer is called once, when out has been filled in or the poll has failed. Submit
// returns nil if the poll was refused.
func (tb *Table) Submit(kind string, info *callinfo.Info, in *quernv1.GrainServicePollRequest, out *quernv1.GrainServicePollResponse, done op.Completer) *Poll {
	follower := in.GetMethod() == invoke.GrainFollow
	if follower || info == nil { // a page of a feed is the same for all callers
		info = nil
	} else {
		untraced := info.Copy() // each poll may belong to another trace
		untraced.SetTrace("", "")
		untraced.Resent = false // polls spend their time waiting, so a lost one is no sign of a crash
		info = untraced.OrNil()
	}
	weight := int32(op.PollWeight(len(in.GetMethod()) + len(in.GetRequest()) + info.Size()))
	if err := tb.hub.admit(in, weight); err != nil {
		done.Completed(0, err)
		return nil
	}
	p := &Poll{table: tb, version: in.GetVersion(), digest: in.GetDigest(), info: info, out: out, done: done, weight: weight}
	p.link.init(p)
	if qs := tb.hub.queries; qs.has(kind, in.GetMethod()) {
		p.visitor = qs.arrive(roomKey{kind, in.GetKey(), in.GetMethod()}, info.UserName(), len(p.digest) > 0)
	}
	wait := time.Duration(in.GetWaitMs()) * time.Millisecond
	if wait == 0 || wait > maxWait {
		wait = maxWait
	}
	request := in.GetRequest()
	if at := in.GetCursorTimeMs(); follower && at != 0 {
		request = feedpage.WithTime(request, at)
	}
	if follower && in.GetNameVersion() {
		request = feedpage.AskingVersion(request)
	}
	tb.mu.Lock()
	at := topicKey{kind, in.GetKey(), follower}
	if err := tb.refusal(at, p); err != nil {
		tb.mu.Unlock()
		p.complete(0, err)
		return nil
	}
	p.timeout = time.AfterFunc(wait, p.expire)
	t := tb.topicOf(at)
	tb.join(p, queryKey{topic: t, method: in.GetMethod(), request: string(request), encoding: in.GetEncoding(), strict: in.GetStrict()})
	tb.startReads()
	return p
}

// refusal returns the error for a poll that must not join its topic, or nil.
func (tb *Table) refusal(at topicKey, p *Poll) error {
	if t := tb.topics[at]; t != nil && t.first <= p.version && p.version < t.purged { // the purge came between two polls
		return errPurged
	}
	return tb.closed
}

// Cancel fails the poll with err, unless the poll has already been completed. p may be nil.
func (p *Poll) Cancel(err error) {
	if p != nil {
		p.table.mu.Lock()
		p.end(err)
	}
}

// expire answers a poll without a new reply, because its time has run out. A stale poll first waits
// for its read. Otherwise a client whose wait is shorter than a read would never get a reply.
func (p *Poll) expire() {
	p.table.mu.Lock()
	if q := p.query; q != nil && p.version != q.topic.version {
		p.expired = true
		p.table.mu.Unlock()
		return
	}
	p.end(nil)
}

// end completes the poll without a new reply, unless the poll has already been completed. The caller
// must hold the table's mutex, and end unlocks it.
func (p *Poll) end(err error) {
	tb, q := p.table, p.query
	if q == nil {
		tb.mu.Unlock()
		return
	}
	p.remove()
	tb.place(q)
	tb.startReads()
	if err == nil {
		p.out.Version = p.version
	}
	p.complete(0, err)
}

// remove takes the poll out of its query. The caller must complete the poll after unlocking the
// table.
func (p *Poll) remove() {
	p.link.leave()
	p.query = nil
}

func (p *Poll) complete(epoch uint64, err error) {
	if p.timeout != nil {
		p.timeout.Stop()
	}
	if p.visitor != nil {
		p.table.hub.queries.depart(p.visitor)
	}
	p.table.hub.weight.Add(-int64(p.weight))
	p.table.hub.waiting.Add(-1)
	p.done.Completed(epoch, err)
}

// Changed reports that a turn has changed a grain. The change need not be durable yet, because the
// reads that it causes wait at the output gate.
func (tb *Table) Changed(kind, key string) {
	tb.mu.Lock()
	for _, followers := range [...]bool{true, false} {
		if t := tb.topics[topicKey{kind, key, followers}]; t != nil {
			tb.change(t)
		}
	}
	tb.startReads()
}

// ChangedCollections is like Changed for a turn that has changed only the named collections.
func (tb *Table) ChangedCollections(kind, key string, names []string) {
	tb.mu.Lock()
	for _, followers := range [...]bool{true, false} {
		if t := tb.topics[topicKey{kind, key, followers}]; t != nil {
			tb.advance(t)
			t.changes.note(names, t.version)
		}
	}
	tb.startReads()
}

// ChangedUnstored is like Changed for the fields of a state that are not stored. Those do not concern followers.
func (tb *Table) ChangedUnstored(kind, key string) {
	tb.mu.Lock()
	if t := tb.topics[topicKey{kind, key, false}]; t != nil {
		tb.change(t)
	}
	tb.startReads()
}

var errPurged = failure.New(failure.Purged, "the grain has been purged; discard the entries that you have")

// Purged ends the followers of a grain whose purge is durable. Unlike a watcher, a follower that is up to date would notice nothing.
func (tb *Table) Purged(kind, key string) {
	var ended []*Poll
	tb.mu.Lock()
	if t := tb.topics[topicKey{kind, key, true}]; t != nil {
		tb.change(t)
		t.purged = t.version
		for _, q := range tb.queries {
			if q.topic == t {
				ended = q.removePolls(ended)
				tb.place(q)
			}
		}
	}
	if len(ended) > 0 { // the caller is a turn
		tb.hub.replying.Go(func() { completeAll(ended, errPurged) })
	}
	tb.startReads()
}

// removePolls removes all polls of a query, and appends them to a list.
func (q *query) removePolls(removed []*Poll) []*Poll {
	q.stale.takeAll(&q.current)
	if q.read != nil {
		q.stale.takeAll(&q.read.polls)
	}
	for p := q.stale.first(); p != nil; p = q.stale.first() {
		p.remove()
		removed = append(removed, p)
	}
	return removed
}

func completeAll(polls []*Poll, err error) {
	for _, p := range polls {
		p.complete(0, err)
	}
}

// InUse reports whether any grain of the shard has a topic. If none has, a turn need not call
// Changed.
func (tb *Table) InUse() bool { return tb.inUse.Load() }

// ChangedAll is like Changed for all grains. The shard calls it when another node may have become
// the owner. The reads then either succeed, or tell the polls why the shard does not serve them.
func (tb *Table) ChangedAll() {
	tb.mu.Lock()
	for _, t := range tb.topics {
		tb.change(t)
	}
	tb.startReads()
}

// change records a change that concerns all queries of a topic.
func (tb *Table) change(t *topic) {
	tb.advance(t)
	t.changes.whole, t.bases = t.version, nil
}

// advance gives a topic a new version.
func (tb *Table) advance(t *topic) {
	tb.version++
	t.version = tb.version
	t.due.takeAll(&t.idle)
	tb.schedule(t)
}

// topicOf returns the topic of a grain, and creates it if necessary.
func (tb *Table) topicOf(key topicKey) *topic {
	if t := tb.topics[key]; t != nil {
		return t
	}
	if tb.topics == nil {
		tb.topics, tb.queries = make(map[topicKey]*topic), make(map[queryKey]*query)
		tb.inUse.Store(true)
	}
	t := &topic{topicKey: key}
	t.link.init(t)
	t.due.init(nil)
	t.idle.init(nil)
	tb.change(t)
	t.first = t.version
	tb.topics[key] = t
	return t
}

// join adds a poll to the query for its request and its caller. The key describes the request.
func (tb *Table) join(p *Poll, key queryKey) {
	key.shared = p.info != nil && !slices.Contains(key.topic.personal, key.method)
	if !key.shared {
		key.info = string(p.info.Append(nil))
	}
	q := tb.queryOf(key)
	q.add(p)
	tb.place(q)
}

// queryOf returns the query with the given key, and creates it if necessary.
func (tb *Table) queryOf(key queryKey) *query {
	if q := tb.queries[key]; q != nil {
		return q
	}
	q := &query{queryKey: key, basis: key.topic.takeBasis(key)}
	q.link.init(q)
	q.current.init(nil)
	q.stale.init(nil)
	tb.queries[q.queryKey] = q
	q.topic.queries++
	return q
}

// refresh moves the polls that are no longer current to the list of stale polls.
func (q *query) refresh() {
	if q.version != q.topic.version {
		q.version = q.topic.version
		q.stale.takeAll(&q.current)
	}
}

// add moves a poll to the list that matches its version.
func (q *query) add(p *Poll) {
	q.refresh()
	p.query = q
	if q.current.alone() && q.stale.alone() {
		q.digest = p.digest
	} else if !bytes.Equal(p.digest, q.digest) {
		q.digest = nil
	}
	q.joined = q.joined || len(p.digest) == 0
	q.resumed = q.resumed || len(p.digest) > 0
	if p.version == q.version {
		q.current.push(&p.link)
	} else {
		q.stale.push(&p.link)
	}
}

// place moves a query whose polls have changed to the right list of its topic, or removes the query
// if it has no polls. A query that is being read is placed when the read ends.
func (tb *Table) place(q *query) {
	t := q.topic
	q.refresh()
	switch {
	case q.read != nil:
	case !q.stale.alone():
		if q.link.alone() || q.idleAt == t.version { // a query that is already due keeps its position
			q.idleAt = 0
			t.due.push(&q.link)
		}
		tb.schedule(t)
	case !q.current.alone():
		q.idleAt = t.version
		t.idle.push(&q.link)
	default:
		q.link.leave()
		delete(tb.queries, q.queryKey)
		t.keepBasis(q)
		t.queries--
		if t.queries == 0 {
			tb.expireLater(t)
		}
	}
}

// expireLater removes a topic once it has had no queries for the time linger.
func (tb *Table) expireLater(t *topic) {
	t.used = t.expiry != nil
	if t.used {
		return
	}
	t.expiry = time.AfterFunc(linger, func() {
		tb.mu.Lock()
		defer tb.mu.Unlock()
		t.expiry = nil
		switch {
		case t.queries > 0 || tb.closed != nil:
		case t.used:
			tb.expireLater(t)
		default:
			t.stop()
			delete(tb.topics, t.topicKey)
			if len(tb.topics) == 0 {
				tb.clear()
			}
		}
	})
}

// stop stops the timers of a topic that is being removed.
func (t *topic) stop() {
	t.link.leave()
	for _, timer := range [...]*time.Timer{t.expiry, t.budget.pause} {
		if timer != nil {
			timer.Stop()
		}
	}
}

// clear frees the maps, which do not shrink by themselves.
func (tb *Table) clear() {
	tb.topics, tb.queries = nil, nil
	tb.inUse.Store(false)
}

// close fails all polls with err, including those that arrive later.
func (tb *Table) close(err error) {
	var ended []*Poll
	tb.mu.Lock()
	tb.closed = err
	for _, q := range tb.queries {
		ended = q.removePolls(ended)
	}
	for _, t := range tb.topics {
		t.stop()
	}
	tb.clear()
	tb.mu.Unlock()
	completeAll(ended, err)
}
