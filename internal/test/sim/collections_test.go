package sim_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// collections is the workload for collections. An archive has a table and a feed, and its state
// holds a copy of both. Ordinary handlers, slow handlers and messages make the same changes to the
// collections and to the copies. Many of those turns are then refused or fail. An entry that is
// lost, doubled, resurrected or out of order therefore contradicts the state. The clients also
// check the state against the sequence numbers that they were given.
type collections struct {
	world   *world
	quitter *quitter
	keys    []string // new in each round, because a restore lets sequence numbers repeat
	round   int

	mu    sync.Mutex // guards calls
	calls map[string][]filingCall
}

// filingCall is a call that changed an archive, or may have.
type filingCall struct {
	result

	id int
	// seq is the sequence number of the call's first line, if the call succeeded.
	seq uint64
}

const (
	archiveKeys = 4
	// Only archives with an index below deletedArchives are ever deleted, so that the others grow.
	deletedArchives = 2
	// An archive's table has up to this many entries, called folders. That is more than a scan
	// reads at once.
	folderKeys = 200
	// An ordinary handler that makes this many lookups has to run again off its shard.
	manyLookups = 1200
)

// An archive is the state of the kind Archive.
type archive struct {
	// These two fields are the copies of the table and the feed.
	Folders map[int]int
	Lines   []archiveLine
	// The slice lists the first line of each filing since the archive was last deleted, even if
	// that line has been trimmed. The next field is the sequence number of the latest line.
	Filed []archiveLine
	Last  uint64
	// The first contradiction that a write found.
	Wrong string
}

type archiveLine struct {
	Seq uint64
	ID  int
}

// A filing is a write to an archive. It appends at least one line, and then runs its edits.
type filing struct {
	ID    int
	Lines int
	Edits []edit
	Ends  ending
	// If this flag is set, the handler deletes the archive after the edits.
	Deletes bool
	// The handler waits off the shard for this long after its edits.
	Lingers time.Duration
}

// An edit is an operation on N entries, which are either lines of the feed or folders starting at
// Key.
type edit struct {
	Op     editOp
	Key, N int
}

type editOp int

const (
	opPut editOp = iota
	opDelete
	opGet
	opClear
	opTrim
	// opCompare reads N entries in each direction, and sees the turn's own writes.
	opCompare
)

// A dispatch asks an archive to send a filing as a message.
type dispatch struct {
	To     string
	Slow   bool
	Filing filing
}

// An inspection is the reply of the method Inspect.
type inspection struct {
	State         archive
	Contradiction string
}

var (
	folders      = grains.NewTable[int, int]("Archive", "folders")
	archiveLines = grains.NewFeed[int]("Archive", "lines")

	file           = grains.Write[filing, uint64]("Archive", "File")
	fileSlowly     = grains.Write[filing, uint64]("Archive", "FileSlowly")
	dispatchFiling = grains.Write[dispatch, none]("Archive", "Dispatch")
	inspect        = grains.Read[edit, inspection]("Archive", "Inspect")
)

func archiveKind() *grains.Kind {
	ignore := func(*archive, *grains.Turn, grains.Refused[filing]) error { return nil }
	return grains.New("Archive",
		grains.OnWrite(file, func(a *archive, t *grains.Turn, f filing) (uint64, error) { return a.file(t, f, func() {}) }),
		grains.OnWrite(fileSlowly, func(a *archive, t *grains.SlowTurn, f filing) (uint64, error) {
			return a.file(t, f, func() { pass(10 * time.Millisecond) })
		}),
		grains.OnWrite(dispatchFiling, func(_ *archive, t *grains.Turn, d dispatch) (none, error) {
			if d.Slow {
				fileSlowly.Send(t, d.To, d.Filing)
			} else {
				file.Send(t, d.To, d.Filing)
			}
			return none{}, nil
		}),
		grains.OnRefusal(file, ignore),
		grains.OnRefusal(fileSlowly, ignore),
		grains.OnRead(inspect, func(a *archive, v *grains.View, e edit) (inspection, error) {
			return inspection{*a, a.contradiction(v, e)}, nil
		}),
	).Keeps(folders, archiveLines)
}

// file applies a filing, and returns the sequence number of its first line. It calls pause
// before each edit.
func (a *archive) file(t grains.AnyTurn, f filing, pause func()) (first uint64, err error) {
	for range f.Lines {
		seq := archiveLines.Append(t, f.ID)
		if a.Last != 0 && seq != a.Last+1 {
			a.Wrong = cmp.Or(a.Wrong, fmt.Sprintf("line %d follows line %d", seq, a.Last))
		}
		a.Lines, a.Last, first = append(a.Lines, archiveLine{seq, f.ID}), seq, cmp.Or(first, seq)
	}
	a.Filed = append(a.Filed, archiveLine{first, f.ID})
	for _, e := range f.Edits {
		pause()
		if wrong := a.edit(t, e, f.ID); wrong != "" && a.Wrong == "" {
			a.Wrong = fmt.Sprintf("in filing %+v: %s", f, wrong)
		}
	}
	if f.Lingers > 0 {
		linger(t, f.Lingers)
	}
	if f.Deletes && a.Wrong == "" {
		t.Delete()
	}
	switch f.Ends {
	case endsRefused:
		return 0, declined
	case endsInError:
		return 0, errors.New("the archive is locked")
	default:
		return first, nil
	}
}

// linger makes a handler leave its shard and wait. The wait simulates a cache miss on a slow disk.
// It is needed because reads of the simulated disks take no time.
func linger(t grains.AnyTurn, d time.Duration) {
	for range manyLookups {
		folders.Has(t, 0)
	}
	pass(d)
}

// edit applies an edit to a collection and to its copy. It returns any contradiction that
// it finds.
func (a *archive) edit(t grains.AnyTurn, e edit, id int) (wrong string) {
	if a.Folders == nil {
		a.Folders = make(map[int]int)
	}
	switch e.Op {
	case opPut:
		for key := e.Key; key < e.Key+e.N; key++ {
			folders.Put(t, key, id)
			a.Folders[key] = id
		}
	case opDelete:
		for key := e.Key; key < e.Key+e.N; key++ {
			folders.Delete(t, key)
			delete(a.Folders, key)
		}
	case opGet:
		want, exists := a.Folders[e.Key]
		if got, found := folders.Get(t, e.Key); got != want || found != exists {
			return fmt.Sprintf("folder %d is %d, %t, and the state says %d, %t", e.Key, got, found, want, exists)
		}
	case opClear:
		folders.Clear(t)
		clear(a.Folders)
	case opTrim:
		archiveLines.Trim(t, e.N)
		a.Lines = a.Lines[max(0, len(a.Lines)-e.N):]
	case opCompare:
		return a.contradiction(t, e)
	}
	return ""
}

// contradiction compares the collections with their copies. It reads up to e.N entries from each
// end, and from a position in the middle that e.Key selects.
func (a *archive) contradiction(r grains.Reader, e edit) string {
	if f, l := folders.Len(r), archiveLines.Len(r); f != len(a.Folders) || l != len(a.Lines) {
		return fmt.Sprintf("there are %d folders and %d lines, and the state has %d and %d", f, l, len(a.Folders), len(a.Lines))
	}
	var table [][2]int
	for _, key := range slices.Sorted(maps.Keys(a.Folders)) {
		table = append(table, [2]int{key, a.Folders[key]})
	}
	below, _ := slices.BinarySearchFunc(table, e.Key, func(f [2]int, key int) int { return cmp.Compare(f[0], key) })
	older, seq := 0, archiveLines.Last(r)
	if len(a.Lines) > 0 {
		older = (e.Key + folderKeys) % len(a.Lines)
		seq = a.Lines[older].Seq
	}
	return cmp.Or(
		differs("All", e.N, pairs(folders.All(r)), table),
		differs("Backward", e.N, pairs(folders.Backward(r)), reversed(table)),
		differs("From", e.N, pairs(folders.From(r, e.Key)), table[below:]),
		differs("Before", e.N, pairs(folders.Before(r, e.Key)), reversed(table[:below])),
		differs("the feed's After(0)", e.N, numbered(archiveLines.After(r, 0)), a.Lines),
		differs("the feed's Backward", e.N, numbered(archiveLines.Backward(r)), reversed(a.Lines)),
		differs("the feed's After", e.N, numbered(archiveLines.After(r, seq)), a.Lines[min(older+1, len(a.Lines)):]),
		differs("the feed's Before", e.N, numbered(archiveLines.Before(r, seq)), reversed(a.Lines[:older])))
}

// differs describes the difference between the first n elements of an iteration and of want,
// or returns "" if there is none.
func differs[E comparable](what string, n int, iteration iter.Seq[E], want []E) string {
	var got []E
	for e := range iteration {
		if len(got) == n {
			break
		}
		got = append(got, e)
	}
	if want = want[:min(n, len(want))]; !slices.Equal(got, want) {
		return fmt.Sprintf("%s yields %v, and the state has %v", what, got, want)
	}
	return ""
}

func pairs(table iter.Seq2[int, int]) iter.Seq[[2]int] {
	return func(yield func([2]int) bool) {
		table(func(key, value int) bool { return yield([2]int{key, value}) })
	}
}

func numbered(feed iter.Seq[grains.Entry[int]]) iter.Seq[archiveLine] {
	return func(yield func(archiveLine) bool) {
		feed(func(e grains.Entry[int]) bool { return yield(archiveLine{e.Seq, e.Value}) })
	}
}

func reversed[E any](s []E) []E {
	s = slices.Clone(s)
	slices.Reverse(s)
	return s
}

func (l *collections) begin() int {
	l.round++
	l.keys, l.calls = nil, make(map[string][]filingCall)
	for i := range archiveKeys {
		l.keys = append(l.keys, fmt.Sprintf("archive%d-%d", l.round, i))
	}
	return 3
}

func drawEdit(d dice) edit {
	e := edit{
		Op:  oneOf(d, opPut, opPut, opPut, opPut, opDelete, opDelete, opGet, opGet, opTrim, opCompare, opCompare),
		Key: d.IntN(folderKeys) - folderKeys/2, N: oneOf(d, 1, 1, 3, 20, 80),
	}
	if d.oneIn(30) {
		e.Op, e.N = oneOf(d, opClear, opTrim), 0
	}
	return e
}

func (l *collections) operate(k *worker) {
	i := k.IntN(archiveKeys)
	key := l.keys[i]
	f := filing{
		ID: k.newID(), Lines: oneOf(k.dice, 1, 1, 2, 30), Deletes: i < deletedArchives && k.oneIn(8),
		Ends: oneOf(k.dice, endsWell, endsWell, endsWell, endsRefused),
	}
	for range k.IntN(4) {
		f.Edits = append(f.Edits, drawEdit(k.dice))
	}
	if k.oneIn(12) {
		l.abandon(k, oneOf(k.dice, file, fileSlowly), key, f)
		return
	}
	if k.oneIn(12) {
		l.crowd(k, key)
		return
	}
	switch k.IntN(8) {
	case 0, 1:
		k.try(func(ctx context.Context) error {
			_, err := l.inspect(ctx, k.client, key, drawEdit(k.dice))
			return err
		})
	case 2, 3:
		from, d := oneOf(k.dice, l.keys...), dispatch{key, k.oneIn(3), f}
		k.try(func(ctx context.Context) error {
			_, err := dispatchFiling.Call(ctx, k.client, from, d)
			return err
		})
	default:
		l.file(k, oneOf(k.dice, file, file, fileSlowly), key, f, true)
	}
}

// abandon gives up on a filing whose handler is off the shard, and immediately makes further
// filings through the same client. None of those filings may get the result of the abandoned
// filing.
func (l *collections) abandon(k *worker, method grains.WriteMethod[filing, uint64], key string, f filing) {
	hangsUp := !k.oneIn(3)
	if hangsUp {
		k.client = l.quitter.client
	}
	f.Lingers = oneOf(k.dice, 100*time.Millisecond, 600*time.Millisecond)
	k.abandonNext(f.Lingers / 2)
	// The call that is cut off must have no idempotency key, because a call with a key has no
	// write number.
	l.file(k, method, key, f, !hangsUp)
	if hangsUp {
		l.quitter.hangUp()
	}
	// A session keeps its results in a ring buffer, whose first slot is reused after eight calls.
	for n := oneOf(k.dice, 1, 9, 9); n > 0 && !k.load.stopping.Load(); n-- {
		l.file(k, method, key, filing{ID: k.newID(), Lines: 1}, false)
	}
}

// crowd fills an archive's table, so that its lookups read single keys. It then makes concurrent
// filings, which get trials if the first of them has missed.
func (l *collections) crowd(k *worker, key string) {
	l.file(k, file, key, filing{ID: k.newID(), Lines: 1, Edits: []edit{{opPut, -folderKeys / 2, folderKeys}}}, true)
	filings := make([]filing, 5)
	for i := range filings {
		filings[i] = filing{ID: k.newID(), Lines: 1, Edits: []edit{{opPut, k.IntN(folderKeys), 1}, drawEdit(k.dice)}}
	}
	filings[0].Lingers = 50 * time.Millisecond
	var calls sync.WaitGroup
	for _, f := range filings {
		own := &worker{load: k.load, client: k.client, dice: newDice(k.Uint64(), 0)}
		calls.Go(func() { l.file(own, file, key, f, true) })
		pass(time.Millisecond)
	}
	calls.Wait()
}

// file calls a filing handler, and records the outcome.
func (l *collections) file(k *worker, method grains.WriteMethod[filing, uint64], key string, f filing, mayHaveKey bool) {
	c := filingCall{id: f.ID}
	call := func(ctx context.Context, id string) (err error) {
		c.seq, err = once(method, id).Call(ctx, k.client, key, f)
		return err
	}
	if k.oneIn(8) { // without an idempotency key, because retries would fail forever
		f.Ends, mayHaveKey = endsInError, false
	}
	if mayHaveKey {
		c.result = k.write(call)
	} else {
		c.result = k.try(func(ctx context.Context) error { return call(ctx, "") })
	}
	if c.err == nil && f.Ends != endsWell || errors.Is(c.err, failure.HandlerFailed) && f.Ends != endsInError ||
		errors.Is(c.err, failure.Refused) && f.Ends != endsRefused {
		l.world.violate("%s: the filing %+v returned %v", key, f, c.err)
	}
	if f.Ends != endsWell {
		c.outcome = notDone
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls[key] = append(l.calls[key], c)
}

// inspect reads an archive, and reports the contradictions that this read or any write has found.
func (l *collections) inspect(ctx context.Context, c *client.Client, key string, e edit) (archive, error) {
	found, err := inspect.Call(ctx, c, key, e)
	if wrong := cmp.Or(found.State.Wrong, found.Contradiction); wrong != "" {
		l.world.violate("%s: %s", key, wrong)
	} else if errors.Is(err, failure.HandlerFailed) {
		l.world.violate("%s: a read failed with %v", key, err)
	}
	return found.State, err
}

func (l *collections) check(c *client.Client) bool {
	return l.world.eventually("all archives can be read", func(ctx context.Context) error {
		for i, key := range l.keys {
			a, err := l.inspect(ctx, c, key, edit{N: 1 << 20})
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			l.checkCalls(key, &a, i < deletedArchives)
		}
		return nil
	})
}

// checkCalls compares the outcomes of the calls to an archive with each other, and with the
// archive's final state.
func (l *collections) checkCalls(key string, a *archive, mayBeDeleted bool) {
	filed := make(map[int]uint64)
	for _, line := range a.Filed {
		if filed[line.ID] != 0 {
			l.world.violate("%s: filing %d was applied twice", key, line.ID)
		}
		filed[line.ID] = line.Seq
	}
	calls := l.calls[key]
	for _, c := range calls {
		deleted := mayBeDeleted && (len(a.Filed) == 0 || c.seq < a.Filed[0].Seq)
		switch {
		case c.outcome == notDone && filed[c.id] != 0:
			l.world.violate("%s: filing %d was applied, although its caller got %v", key, c.id, c.err)
		case c.outcome != done:
			continue
		case filed[c.id] != c.seq && !deleted:
			l.world.violate("%s: filing %d was acknowledged as line %d, and the state says %d", key, c.id, c.seq, filed[c.id])
		}
		for _, other := range calls {
			if other.outcome == done && other.id != c.id && (other.seq == c.seq || other.returned < c.called && other.seq > c.seq) {
				l.world.violate("%s: filing %d got line %d after filing %d got line %d", key, c.id, c.seq, other.id, other.seq)
			}
		}
	}
}
