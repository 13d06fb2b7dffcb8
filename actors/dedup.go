package actors

import (
	"cmp"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/filter"
	"github.com/quern-io/quern/actors/internal/index"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/results"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/prefetch"
)

// dedup is the part that keeps the results of operations under their idempotency keys. Each result
// is a record, which is committed and rolled back with its grain. The package comment describes the
// design.
type dedup struct {
	part
	// committing holds the entries whose records are in the commit in flight.
	// Invariant: empty unless a commit is in flight.
	committing []*dedupEntry
	// marking holds the tables whose marks of a purge are in that commit.
	marking []*dedupTable
	pages   pageQueue
	// unlimited is set once the cluster has allowed featureManyResults.
	unlimited bool
	// limited is set if a member of the cluster lacked that feature at the latest lookup.
	limited bool
}

func (d *dedup) audit(a *audit) {
	a.require("dedup.committing", len(d.committing) == 0 || d.shard.gate.busy())
}

// dedupTable is what a resident grain knows about its kept results. The table is discarded with the
// grain, so it never outlives a rollback or an activation.
//
// Invariant: if an idempotency key has no entry, the store has the key's current record, if any. If
// the filter is not nil, it contains every idempotency key that has a record, durable or not.
type dedupTable struct {
	part  *dedup
	grain *grain
	// entries holds the results that calls are using or that are not durable yet, by idempotency key.
	entries index.Table[dedupEntry, *dedupEntry]
	filter  *filter.Filter // nil until a scan has seen all records
	scan    *resultScan    // nil if no scan is in progress
	// total summarizes the grain's records. The summary is incomplete until a scan has seen all
	// records.
	total results.Tally
	pace  results.Pace

	// The next commit deletes the expired records, and then writes the changed ones.
	expired []string
	changed []*dedupEntry
	timers  results.Timers
	// markChanged is set if the next commit writes or deletes the mark of a purge; see dedup_purge.go.
	purge       purgePhase
	markChanged bool
}

// dedupEntry is the state of one idempotency key in memory. The entry stays in its table for as
// long as it has a user: a call with that key, a commit that is not durable yet, or the read of a
// page. Every change of the key goes through its entry, so an entry whose field "known" is set is
// never stale.
type dedupEntry struct {
	table  *dedupTable
	id     string
	record []byte // nil if the key has neither a result nor a binding
	users  int32
	// known is false until the key's record has been read from the store. requested is set while
	// that read is pending, so that only one read is requested at a time.
	known, requested bool
}

// Key implements index.Item.
func (e *dedupEntry) Key() string { return e.id }

// table returns a grain's table, and creates it if necessary.
func (d *dedup) table(g *grain) *dedupTable {
	x := g.extras()
	if x.dedup == nil {
		x.dedup = &dedupTable{part: d, grain: g}
		if g.kind.detaches { // only user-defined kinds are purged
			x.dedup.purge = purgeUnknown
		}
	}
	return x.dedup
}

// bytes estimates the memory of the table. The estimate omits the entries, whose memory is bounded
// by the limits on waiting calls, on commits and on pages.
func (t *dedupTable) bytes() int {
	const fixed = 500 // the table, its empty index and the grain's extra
	n := fixed + t.filter.Bytes()
	if t.scan != nil {
		n += t.scan.filter.Bytes()
	}
	return n
}

// prefetch loads the memory to which a new result is added. Any goroutine may call it.
func (t *dedupTable) prefetch() {
	prefetch.Lines(prefetch.Pointer(unsafe.Pointer(&t.entries)), prefetch.Pointer(unsafe.Pointer(&t.changed)))
}

// newEntry adds an entry for a key that has no entry. The caller must count itself as a user.
func (t *dedupTable) newEntry(id string, known bool) *dedupEntry {
	e := &dedupEntry{table: t, id: id, known: known}
	t.entries.Add(e)
	return e
}

// release ends one use of an entry, and removes the entry if no user remains.
func (e *dedupEntry) release() {
	t := e.table
	if e.users > 1 {
		e.users--
		return
	}
	if p := t.scan; p != nil && p.reading && t.part.keepForPage(p, e) {
		return
	}
	t.entries.Delete(e)
}

// releaseResults ends the call's uses of entries.
func (c *call) releaseResults() {
	for _, e := range c.results {
		e.release()
	}
	clear(c.results)
	c.results = c.results[:0]
	if cap(c.results) > keptPins {
		c.results = nil
	}
}

// surelyNew reports whether the filter proves that a key has no record.
func (t *dedupTable) surelyNew(id string) bool {
	return t.filter != nil && !t.filter.MayContain(id)
}

// result returns the result that answers a repeat, and reports whether there is one.
func (d *dedup) result(e *dedupEntry) (_ record.Result, found bool, err error) {
	if e.record == nil {
		return record.Result{}, false, nil
	}
	r, err := record.DecodeResult(e.record)
	if err != nil {
		return r, true, undecodable(e.table.grain, err)
	}
	return r, d.answers(r.At, r.KeptFor), nil
}

// answers reports whether a result is still returned to repeats. A result
// expires on time, although its record is deleted later. A result that is kept for a message is
// returned until its record is deleted.
func (d *dedup) answers(at int64, keptFor string) bool { return at > d.expiredUntil() || keptFor != "" }

// expiredUntil returns the cutoff for expiry: results stored at or before this time have expired.
func (d *dedup) expiredUntil() int64 { return d.shard.now() - d.retention() }

func (d *dedup) retention() int64 { return d.shard.rt.cfg.Dedup.Retention.Milliseconds() }

// hasResult reports whether the call's idempotency key has a result. The key must have been looked
// up.
func (d *dedup) hasResult(g *grain, c *call) bool {
	_, found, _ := d.result(g.dedup().entries.Get(c.idempotencyKey))
	return found
}

// answerRepeat completes a call with the kept result if the call's idempotency key has a result, or
// with an error if the key is bound to another user or the grain may keep no further result.
// Otherwise answerRepeat returns false, and the turn must run. The key must have been looked up.
func (d *dedup) answerRepeat(g *grain, c *call) bool {
	s, t := d.shard, g.dedup()
	e := t.entries.Get(c.idempotencyKey)
	r, found, err := d.result(e)
	switch {
	case err != nil:
		c.complete(err)
	case found:
		s.gate.answer(g, 0, c, d.replay(e, &r, c))
	case c.finished: // the call was already admitted before its slow handler ran
		return false
	case d.boundToOther(e, c):
		s.gate.answer(g, 0, c, usedByOther(c.idempotencyKey))
	default:
		if err = cmp.Or(d.makeRoom(t), s.rt.mayStore(s.rt.replyVersion(c.kindIndex, c.command))); err == nil {
			return false
		}
		s.refuse(c, err)
	}
	return true
}

// isNew reports whether an idempotency key is known to have no result. The key must have been looked up.
func (d *dedup) isNew(g *grain, id string) bool {
	_, found, err := d.result(g.dedup().entries.Get(id))
	return !found && err == nil
}

// replay copies a kept reply into the call, or returns a kept refusal. It fails with ID_REUSED if
// the call has a different request, or if the result belongs to another user.
func (d *dedup) replay(e *dedupEntry, r *record.Result, c *call) error {
	if r.Refusal != nil && r.Refusal.Reason == failure.Purged { // it has no hash and no user
		d.adopt(e, r, c.keptFor)
		return r.Refusal
	}
	if !c.info.MayRepeat(r.User) {
		return usedByOther(c.idempotencyKey)
	}
	if !r.Hash.Matches(c.hash) {
		return failure.New(failure.IDReused, "idempotency key %q was already used for a different request; use a new key", c.idempotencyKey)
	}
	if r.User != "" {
		c.info.Observe() // the result may become part of a slow handler's result
	}
	d.adopt(e, r, c.keptFor)
	if r.Refusal != nil {
		return r.Refusal
	}
	version, reply := kind.CutVersion(r.Reply)
	if err := proto.Unmarshal(reply, c.reply); err != nil {
		return failure.Wrap(err, failure.Internal, "cannot decode the stored result")
	}
	if c.txn != nil {
		return d.shard.rt.replayCalls(c)
	}
	if replayer := d.shard.rt.kinds[c.kindIndex].replayer; replayer != nil {
		return replayer.Replay(c.command, c.reply, version)
	}
	return nil
}

// keepAnswer keeps the result of the turn that has just run under the call's idempotency key. It
// does not keep failures that are independent of the state, so that a retry runs again. If the reply
// cannot be encoded, it undoes the turn.
func (d *dedup) keepAnswer(g *grain, c *call, changed bool, err error) (bool, error) {
	e := g.dedup().entries.Get(c.idempotencyKey)
	if isNoAnswer(err) {
		d.share(e, c)
		return changed, err
	}
	r := record.Result{At: d.shard.now(), KeptFor: c.keptFor, User: d.resultOwner(e, c), Hash: c.hash}
	if err != nil {
		r.Refusal, _ = err.(*failure.Error)
	} else if r.Reply, err = codec.Append(kind.AppendVersion(nil, d.shard.rt.replyVersion(c.kindIndex, c.command)), c.reply); err != nil {
		d.shard.undoTurn(g, c)
		return false, unencodedReply(err)
	}
	if broken := d.keep(e, &r); broken != nil {
		return changed, broken
	}
	return changed, err
}

// keep makes r the result of an entry's key.
func (d *dedup) keep(e *dedupEntry, r *record.Result) error {
	encoded, err := r.Encode()
	if err != nil {
		return failure.Wrap(err, failure.Internal, "cannot encode the result, so it was not stored for retries")
	}
	d.store(e, encoded, r.At)
	return nil
}

// store adds a record to the next commit. The last argument is the time of the record's result.
func (d *dedup) store(e *dedupEntry, encoded []byte, at int64) {
	s, t := d.shard, e.table
	if e.record == nil {
		t.total.Add(at, len(encoded))
	} else {
		t.total.Bytes += max(0, len(encoded)-len(e.record))
	}
	if t.filter != nil {
		t.filter.Add(e.id)
	}
	if p := t.scan; p != nil && e.id < p.cursor { // later pages cover the other keys
		p.note(e.id, at, len(encoded))
	}
	e.record = encoded
	e.users++
	t.changed = append(t.changed, e)
	t.timers.Want(at + d.retention())
	s.gate.markMailOnly(t.grain)
	s.gate.charge(recordOverhead + len(t.grain.key) + len(e.id) + len(encoded))
}

// encode appends a grain's changed results and timers to the commit.
func (d *dedup) encode(f *commit.Buffer, g *grain, t *dedupTable) {
	name := g.kind.kind.Name()
	add := func(id string, value []byte) {
		start := len(f.Arena)
		f.Arena = append(record.AppendDedupPrefix(f.Arena, name, g.key), id...)
		middle := len(f.Arena)
		f.Arena = append(f.Arena, value...)
		f.Add(start, middle, value == nil)
	}
	for _, e := range t.changed { // they have left the cache if the commit was postponed
		prefetch.Lines(unsafe.Pointer(unsafe.StringData(e.id)), unsafe.Pointer(unsafe.SliceData(e.record)))
	}
	for _, id := range t.expired {
		add(id, nil)
	}
	for _, e := range t.changed {
		add(e.id, e.record)
	}
	d.committing = append(d.committing, t.changed...)
	clear(t.changed)
	t.expired, t.changed = nil, t.changed[:0]
	if cap(t.changed) > 2 { // most commits have one result for a grain
		t.changed = nil
	}
	d.encodeTimers(f, t)
	d.encodeMark(f, t)
}

// committed releases the entries whose records can now be read from the store.
func (d *dedup) committed() {
	d.marksCommitted()
	for _, e := range d.committing {
		e.release()
	}
	clear(d.committing)
	d.committing = d.committing[:0]
	if cap(d.committing) > keptPins {
		d.committing = nil
	}
}

// rollback forgets the commit. The commit's entries are discarded with their grains.
func (d *dedup) rollback() {
	d.committing = nil
	d.marking = nil
}

// acceptsCommand reports whether a command with an idempotency key can run in its batch. The
// command can do so if the key is known to be new without a read of the store.
func (d *dedup) acceptsCommand(g *grain, id string) bool {
	t := g.dedup()
	return t != nil && t.purge == notPurging && t.surelyNew(id) && t.entries.Get(id) == nil && d.makeRoom(t) == nil
}

// keepNew keeps a result with the current time, under a key that has no entry and no record.
func (d *dedup) keepNew(g *grain, id string, r *record.Result) error {
	r.At = d.shard.now()
	e := g.dedup().newEntry(id, true)
	e.users++
	defer e.release()
	return d.keep(e, r)
}
