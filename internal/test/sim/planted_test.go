//go:build long

package sim_test

import (
	"bytes"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// plantedBugs are the bugs that the plans of a standalone node must notice.
var plantedBugs = map[string]bug{
	"a repeat gets a new number":           {backend: renumber},
	"an operation loses its session":       {backend: spoilOperations(func(s *invoke.Session) { *s = invoke.Session{} })},
	"an operation settles too much":        {backend: spoilOperations(settleTooMuch)},
	"a command loses its session":          {backend: spoilCommands(func(c *op.Command) { c.Session, c.Number = nil, 0 })},
	"a command settles too much":           {backend: spoilCommands(func(c *op.Command) { c.Settled++ })},
	"a session's results are not stored":   {store: separate(ofSession, false)},
	"a session's results are stored late":  {store: separate(ofSession, true)},
	"settled numbers are not stored":       {store: forgetSettled},
	"idempotency keys are not stored":      {store: separate(ofIdempotencyKey, false)},
	"idempotency keys are stored late":     {store: separate(ofIdempotencyKey, true)},
	"replies do not wait for the commit":   {store: func(s storage.Store) storage.Store { return faultstore.WrapAs(s, false) }},
	"a commit is lost":                     {store: loseCommits},
	"a commit is split in two":             {store: splitCommits},
	"a part of a commit is lost":           {store: loseHalves},
	"a stored message is overtaken":        {store: swapDrops, needs: smallInboxes},
	"a wait for room never ends":           {store: forgetWaits, needs: smallInboxes},
	"the log lacks a commit":               {log: spoilLog(skipCommits)},
	"the log repeats an earlier commit":    {log: spoilLog(repeatCommits)},
	"the end of the log is outdated":       {log: func(s *embedded.Store) storage.Store { return &lateLog{Store: s} }},
	"the log is not kept for the shipper":  {log: func(s *embedded.Store) storage.Store { return unkeptLog{s} }},
	"tokens and versions start again":      {kind: brokenKind{next: fromOne}.wrap},
	"a token or version is issued twice":   {kind: brokenKind{next: twice}.wrap},
	"a lock's queue is loaded in reverse":  {kind: brokenKind{reversed: true}.wrap},
	"a lock is granted while it is held":   {kind: brokenKind{generous: true}.wrap},
	"a lock is loaded without its holder":  {kind: brokenKind{forgetful: true}.wrap},
	"a transaction loses its second half":  {kind: brokenTransaction{change: misdirectHalf}.wrap},
	"a transfer loses one of its calls":    {kind: brokenTransaction{change: misdirectCall}.wrap},
	"a transaction ignores its conditions": {kind: brokenTransaction{change: dropConditions}.wrap},
}

// TestPlantedBugsAreNoticed checks that some seed has a violation with each bug. The bugs of batches
// must also be noticed on the memory store, where a batch does not pass through the output gate.
func TestPlantedBugsAreNoticed(t *testing.T) {
	for name, b := range plantedBugs {
		t.Run(name, func(t *testing.T) { notice(t, b, false) })
	}
	for _, name := range []string{"a command loses its session", "a command settles too much"} {
		t.Run(name+" on the memory store", func(t *testing.T) { notice(t, plantedBugs[name], true) })
	}
}

// TestTornJointsAreNoticed checks that a cluster's seeds notice a replicated store that writes a part of a joint.
func TestTornJointsAreNoticed(t *testing.T) {
	const enough = 10
	var p plan
	for run := 1; run <= enough; run++ {
		p = findPlan(p.seed+1, func(p plan) bool { return p.uses(favorsJoints) && p.uses(onLeader) && p.lanes == 0 })
		p.tearsJoints = true
		if r := runHere(t, p, io.Discard, func() {}); len(r.Violations) > 0 {
			t.Logf("noticed in run %d: %s", run, r.Violations[0])
			return
		}
	}
	t.Errorf("not noticed in %d runs", enough)
}

// TestRepeatedResultsAreNoticed checks that a cluster's seeds notice a moved attempt whose result is applied twice.
func TestRepeatedResultsAreNoticed(t *testing.T) {
	const enough = 5
	var p plan
	for run := 1; run <= enough; run++ {
		p = findPlan(p.seed+1, func(p plan) bool { return p.lanes == 0 })
		p.keepsMovedTask = true
		for _, violation := range runHere(t, p, io.Discard, func() {}).Violations {
			if strings.Contains(violation, "the result of its task twice") {
				t.Logf("noticed in run %d: %s", run, violation)
				return
			}
		}
	}
	t.Errorf("not noticed in %d runs", enough)
}

// TestRepeatedCarryoverIsNoticed checks that the stations notice a message that is applied twice from a parcel.
func TestRepeatedCarryoverIsNoticed(t *testing.T) {
	noticeAtStations(t, bug{store: forgetCarried}, "arrived instead of")
}

// TestOrphanedMessagesAreNoticed checks that the stations notice a message that is applied without its sender's commit.
func TestOrphanedMessagesAreNoticed(t *testing.T) {
	noticeAtStations(t, bug{store: refuseSenders}, "the next station")
}

// noticeAtStations plants a bug in a standalone node, and expects a violation with the given text.
func noticeAtStations(t *testing.T, b bug, text string) {
	t.Helper()
	const enough = 20
	for seed, runs := uint64(standaloneSeeds), 0; runs < enough; seed++ {
		p := drawPlan(seed)
		if p.shards == 1 || p.uses(memoryStore) || !b.fits(p) {
			continue
		}
		runs++
		p.standalone.bug = b
		for _, violation := range runHere(t, p, io.Discard, func() {}).Violations {
			if strings.Contains(violation, text) {
				t.Logf("noticed in run %d: %s", runs, violation)
				return
			}
		}
	}
	t.Errorf("not noticed in %d runs", enough)
}

// TestWaitInACycleIsNoticed checks that the jobs notice a sender that keeps waiting for a recipient which waits for it.
func TestWaitInACycleIsNoticed(t *testing.T) {
	const enough = 10
	for seed, runs := uint64(standaloneSeeds), 0; runs < enough; seed++ {
		p := drawPlan(seed)
		if !p.uses(graphsOfJobs) {
			continue
		}
		runs++
		p.mail.Stuck = 24 * time.Hour
		for _, violation := range runHere(t, p, io.Discard, func() {}).Violations {
			if strings.Contains(violation, "each finite job") {
				t.Logf("noticed in run %d: %s", runs, violation)
				return
			}
		}
	}
	t.Errorf("not noticed in %d runs", enough)
}

// TestMissingEntriesAreNoticed checks that the seeds notice a global index that lacks a key.
func TestMissingEntriesAreNoticed(t *testing.T) {
	noticeInQueries(t, func(p *plan) { p.losesEntries = true })
}

// TestStaleRowsAreNoticed checks that the seeds notice a cache of rows that misses a change.
func TestStaleRowsAreNoticed(t *testing.T) {
	noticeInQueries(t, func(p *plan) { p.keepsRows = true })
}

// noticeInQueries plants a bug in a cluster and in a standalone node.
func noticeInQueries(t *testing.T, plant func(*plan)) {
	t.Helper()
	cluster := findPlan(1, func(p plan) bool { return p.lanes == 0 })
	standalone := drawPlan(standaloneSeeds)
	for !standalone.uses(standaloneQueries) || standalone.shards == 1 || standalone.uses(memoryStore) || standalone.uses(roughStreams) {
		standalone = drawPlan(standalone.seed + 1)
	}
	for name, p := range map[string]plan{"cluster": cluster, "standalone": standalone} {
		t.Run(name, func(t *testing.T) {
			plant(&p)
			r := runHere(t, p, io.Discard, func() {})
			if len(r.Violations) == 0 {
				t.Fatal("not noticed")
			}
			t.Logf("noticed: %s", r.Violations[0])
		})
	}
}

func notice(t *testing.T, b bug, memory bool) {
	t.Helper()
	const enough = 150
	for seed, runs := uint64(standaloneSeeds), 0; runs < enough; seed++ {
		p := drawPlan(seed)
		if p.uses(memoryStore) != memory || !b.fits(p) {
			continue
		}
		runs++
		p.standalone.bug = b
		if r := runHere(t, p, io.Discard, func() {}); len(r.Violations) > 0 {
			t.Logf("noticed in run %d: %s", runs, r.Violations[0])
			return
		}
	}
	t.Errorf("not noticed in %d runs", enough)
}

// fits reports whether the bug takes effect in a plan. A bug of a kind must not be kept from the plans with
// continuous backup, because those are most of the plans that check the order of a lock's waiters.
func (b bug) fits(p plan) bool {
	if b.needs != nil && !p.uses(b.needs) {
		return false
	}
	if p.continuous != nil {
		return b.store == nil
	}
	return b.log == nil
}

// spoilingBackend changes the sessions of single operations or of commands. Either function may be nil.
type spoilingBackend struct {
	batchBackend

	operation func(*invoke.Session)
	command   func(*op.Command)
}

func spoilOperations(spoil func(*invoke.Session)) func(batchBackend) batchBackend {
	return func(b batchBackend) batchBackend { return spoilingBackend{batchBackend: b, operation: spoil} }
}

func spoilCommands(spoil func(*op.Command)) func(batchBackend) batchBackend {
	return func(b batchBackend) batchBackend { return spoilingBackend{batchBackend: b, command: spoil} }
}

func (b spoilingBackend) Submit(o *handles.Operation, deadline time.Time, done op.Completer) {
	if b.operation != nil && o.Session.ID != "" {
		b.operation(&o.Session)
	}
	b.batchBackend.Submit(o, deadline, done)
}

func (b spoilingBackend) SubmitCommands(c *op.Commands, places []uint32) {
	for _, place := range places {
		if cmd := &c.List[place]; b.command != nil && cmd.Session != nil {
			b.command(cmd)
		}
	}
	b.batchBackend.SubmitCommands(c, places)
}

// settleTooMuch sometimes settles a number before the client has.
func settleTooMuch(s *invoke.Session) {
	if s.Number%4 == 2 {
		s.Settled++
	}
}

// renumber gives the repeat of an operation another number.
func renumber(b batchBackend) batchBackend {
	var sent sync.Map
	return spoilingBackend{batchBackend: b, operation: func(s *invoke.Session) {
		if _, repeated := sent.LoadOrStore(invoke.Session{ID: s.ID, Number: s.Number}, true); repeated {
			s.Number += 400
		}
	}}
}

// ofSession and ofIdempotencyKey recognize the two sorts of records that have results. See
// actors/internal/record.
func ofSession(r storage.Record) bool        { return bytes.Contains(r.Key, []byte("$session")) }
func ofIdempotencyKey(r storage.Record) bool { return r.Key[0] == 'o' }

// rewriting returns a store that replaces the records of each batch. Calls of rewrite do not overlap.
func rewriting(inner storage.Store, rewrite func(storage.Batch) []storage.Record) storage.Store {
	var mu sync.Mutex
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		changed := slices.Clone(c.Batches)
		mu.Lock()
		for i, b := range changed {
			changed[i].Records = rewrite(b)
		}
		mu.Unlock()
		return c.Write(changed...)
	})
	return s
}

// separate makes a store separate results from their states. In every second batch, the store drops
// the results, or delays them until the shard's next batch.
func separate(isResult func(storage.Record) bool, delay bool) func(storage.Store) storage.Store {
	return func(inner storage.Store) storage.Store {
		count := 0
		late := make(map[uint32][]storage.Record)
		return rewriting(inner, func(b storage.Batch) []storage.Record {
			count++
			records := late[b.Shard]
			late[b.Shard] = nil
			for _, r := range b.Records {
				switch {
				case !isResult(r) || r.Delete || count%2 == 0:
					records = append(records, r)
				case delay:
					late[b.Shard] = append(late[b.Shard], storage.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value)})
				}
			}
			return records
		})
	}
}

// forgetSettled returns a store that keeps a session's results, but forgets which numbers are settled.
func forgetSettled(inner storage.Store) storage.Store {
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		records := slices.Clone(b.Records)
		for i, r := range records {
			var session storev1.SessionRecord
			if ofSession(r) && !r.Delete && proto.Unmarshal(r.Value, &session) == nil {
				session.Done = 0
				records[i].Value, _ = proto.Marshal(&session)
			}
		}
		return records
	})
}

// swapDrops returns a store that exchanges the last two new messages of a batch, if they wait at the same basin.
func swapDrops(inner storage.Store) storage.Store {
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		records := slices.Clone(b.Records)
		for i := len(records) - 1; i > 0; i-- {
			first, second := &records[i-1], &records[i]
			inbox := second.Key[:max(0, len(second.Key)-8)]
			if second.Key[0] == 'm' && bytes.Contains(inbox, []byte("basin-")) && bytes.HasPrefix(first.Key, inbox) && !first.Delete && !second.Delete {
				first.Value, second.Value = second.Value, first.Value
				break
			}
		}
		return records
	})
}

// forgetWaits returns a store that drops the timers of springs, which continue a wait once its grain has left memory.
func forgetWaits(inner storage.Store) storage.Store {
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		return slices.DeleteFunc(slices.Clone(b.Records), func(r storage.Record) bool { return r.Key[0] == 't' && bytes.Contains(r.Key, []byte("spring-")) })
	})
}

// forgetCarried returns a store that keeps its parcels, but not how far a shard has accepted its carryover.
func forgetCarried(inner storage.Store) storage.Store {
	const parcel, acceptedCarryover = "x\xff\xff\xff\xff", "y\x04\x00"
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		return slices.DeleteFunc(slices.Clone(b.Records), func(r storage.Record) bool {
			return string(r.Key) == acceptedCarryover || (r.Delete && bytes.HasPrefix(r.Key, []byte(parcel)))
		})
	})
}

// refuseSenders returns a store that refuses the first station's part of every tenth joint of stations, and writes the rest.
func refuseSenders(inner storage.Store) storage.Store {
	has := func(key *regexp.Regexp) func(storage.Batch) bool {
		return func(b storage.Batch) bool {
			return b.Joint != 0 && slices.ContainsFunc(b.Records, func(r storage.Record) bool { return key.Match(r.Key) })
		}
	}
	sends, receives := has(regexp.MustCompile(`station-\d+-0$`)), has(regexp.MustCompile(`station-\d+-[1-9]$`))
	var joints atomic.Int64
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		sender := slices.IndexFunc(c.Batches, sends)
		if sender < 0 {
			return c.Do()
		}
		rest := slices.Delete(slices.Clone(c.Batches), sender, sender+1)
		ranAhead := slices.ContainsFunc(rest, func(b storage.Batch) bool { return b.Joint == c.Batches[sender].Joint && receives(b) })
		if !ranAhead || joints.Add(1)%10 != 0 {
			return c.Do()
		}
		return slices.Insert(c.Write(rest...), sender, storage.Verdict{Status: storage.Refused, Err: storage.ErrJoint})
	})
	return s
}

// loseCommits returns a store that drops every twentieth commit, and reports success.
func loseCommits(inner storage.Store) storage.Store {
	var commits atomic.Int64
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if commits.Add(1)%20 == 0 {
			return make([]storage.Verdict, len(c.Batches))
		}
		return c.Do()
	})
	return s
}

// halves splits a commit. The second half has the records of each group's second counter and second
// map entry. The last result is true if some batch has records in both halves.
func halves(batches []storage.Batch) (first, second []storage.Batch, both bool) {
	first, second = slices.Clone(batches), slices.Clone(batches)
	for i, b := range batches {
		first[i].Records, second[i].Records = nil, nil
		for _, r := range b.Records {
			to := &first[i].Records
			if bytes.HasSuffix(r.Key, []byte("}counter1")) || bytes.HasSuffix(r.Key, []byte("}map1")) {
				to = &second[i].Records
			}
			*to = append(*to, r)
		}
		both = both || len(first[i].Records) > 0 && len(second[i].Records) > 0
	}
	return first, second, both
}

// splitCommits returns a store that writes a commit in two halves, with enough time between them for
// a power cut.
func splitCommits(inner storage.Store) storage.Store {
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		first, second, both := halves(c.Batches)
		if !both {
			return c.Do()
		}
		verdicts := c.Write(first...)
		if slices.ContainsFunc(verdicts, func(v storage.Verdict) bool { return v.Status != storage.Done }) {
			return verdicts
		}
		pass(100 * time.Millisecond)
		return c.Write(second...)
	})
	return s
}

// loseHalves returns a store that sometimes drops half of a commit, and reports success.
func loseHalves(inner storage.Store) storage.Store {
	var commits atomic.Int64
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if first, _, both := halves(c.Batches); both && commits.Add(1)%10 == 0 {
			return c.Write(first...)
		}
		return c.Do()
	})
	return s
}
