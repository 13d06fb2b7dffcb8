package grains

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// Reader is a [*View], a [*Turn] or a [*SlowTurn]. Each of them can read the collections of its
// grain.
type Reader interface{ reader() *View }

func (v *View) reader() *View { return v }

// access is a handler's access to the collections of its grain.
//
// The methods of collections return no errors. After the first error, an ordinary handler is
// unwound by a panic. A slow handler continues with empty results, and its context is canceled.
// In both cases the error becomes the result of the turn, whatever the handler returns.
type access struct {
	*accessSlices

	entries kind.Entries // nil if the grain cannot have collections, or the slow handler has returned
	cold    bool         // see kind.Turn.Cold
	failed  error        // the first error
	slow    *slowAccess  // nil for an ordinary handler
}

// accessSlices holds the slices of an access. They are behind a pointer so that View is comparable.
type accessSlices struct {
	kept []*collection
	// key and record are buffers for encoding one entry.
	key, record []byte
	// partial holds the entries of tables that the handler has read, and that may have unknown members.
	partial map[entryID]bool
}

type entryID struct {
	table *collection
	key   string
}

// slowAccess lets the goroutines of a slow handler share an access.
type slowAccess struct {
	// mu guards the access, and is not held while the user's code runs.
	mu     sync.Mutex
	cancel context.CancelCauseFunc // nil if the grain cannot have collections
	// lastNow is the latest result of View.Now, in Unix milliseconds, or 0.
	lastNow atomic.Int64
	lead    int64 // see kind.SlowRun
	intents *intents
}

// keptRecord is the capacity of the largest buffer that is reused for the next entry.
const keptRecord = 4 << 10

// unwound is the value of the panic that unwinds an ordinary handler.
type unwound struct{}

// Error implements error, in case a handler recovers the panic and logs it.
func (unwound) Error() string {
	return "grains: this panic stops a turn that cannot continue to use a collection; it is intentional, not a bug"
}

func (a *access) lock() {
	if a.slow != nil {
		a.slow.mu.Lock()
	}
}

func (a *access) unlock() {
	if a.slow != nil {
		a.slow.mu.Unlock()
	}
}

// check records err if it is the first error, and reports whether the turn can continue. It
// requires the lock.
func (a *access) check(err error) bool {
	if a.failed == nil {
		a.failed = err
		if err == nil {
			return true
		}
	}
	if a.slow == nil {
		panic(unwound{}) //nolint:forbidigo // see access; Turn.try recovers it
	}
	if a.slow.cancel != nil {
		a.slow.cancel(a.failed)
	}
	return false
}

// fail is like check, but acquires the lock itself.
func (a *access) fail(err error) {
	a.lock()
	defer a.unlock()
	a.check(err)
}

// buffer returns an empty buffer for encoding a value. A slow handler gets no shared buffer,
// because encoding may run the user's code and is therefore done without the lock.
func (a *access) buffer() []byte {
	if a.slow != nil {
		return nil
	}
	return a.record[:0]
}

// reuse keeps the buffer of an encoded value for the next value. It requires the lock.
func (a *access) reuse(record []byte) {
	if cap(record) <= keptRecord {
		a.record = record
	}
}

func (a *access) markPartial(c *collection, key unsafe.Pointer) {
	a.lock()
	defer a.unlock()
	if a.partial == nil {
		a.partial = make(map[entryID]bool)
	}
	a.partial[entryID{c, string(c.encodeKey(key))}] = true
}

func (a *access) isPartial(c *collection, key unsafe.Pointer) bool {
	a.lock()
	defer a.unlock()
	return a.partial != nil && a.partial[entryID{c, string(c.encodeKey(key))}]
}

// use reports whether the handler can use a collection. mayMiss is true if the
// operation could need the store. It requires the lock.
func (v *View) use(c *collection, mayMiss bool) bool {
	a := &v.access
	kept := slices.Contains(a.kept, c)
	switch {
	case c == nil:
		return a.check(failure.New(failure.HandlerFailed, "a handler of %s used an uninitialized collection; create collections with NewTable or NewFeed", v.of))
	case !kept && string(c.of) != v.of:
		return a.check(failure.New(failure.HandlerFailed, "%s does not keep the collection %s, which was declared at %s for another kind; a grain can use only its own collections, so call a method of %s or send it a message", v.of, c, c.site, c.of))
	case !kept:
		return a.check(failure.New(failure.HandlerFailed, "%s does not keep the collection %s, which was declared at %s; run quern generate if its variable is new, and otherwise pass it to the kind's Keeps", v.of, c, c.site))
	case a.entries == nil:
		return a.check(failure.New(failure.HandlerFailed, "%s was used outside a turn of its grain", c))
	case mayMiss && a.cold:
		return a.check(kind.ErrMiss)
	default:
		v.info.NoteRead(c.Name)
		return a.check(nil)
	}
}

// table opens a table, or returns nil if the turn has failed. It requires the lock.
func (v *View) table(c *collection, mayMiss bool) kind.Table {
	if v.use(c, mayMiss) {
		if opened, err := v.access.entries.Table(&c.Collection); v.access.check(err) {
			return opened
		}
	}
	return nil
}

// feed is like table, but opens a feed.
func (v *View) feed(c *collection, mayMiss bool) kind.Feed {
	if v.use(c, mayMiss) {
		if opened, err := v.access.entries.Feed(&c.Collection); v.access.check(err) {
			return opened
		}
	}
	return nil
}

// seek returns the entry of a collection that is nearest to the given key in the given direction.
func (v *View) seek(c *collection, from []byte, to kind.Direction) (key, record []byte, ok bool) {
	v.access.lock()
	defer v.access.unlock()
	var opened kind.Ordered
	if c != nil && c.KeyType == "" {
		opened = v.feed(c, true)
	} else {
		opened = v.table(c, true)
	}
	if opened == nil {
		return nil, nil, false
	}
	v.noteRead(c)
	key, record, ok, err := opened.Seek(from, to)
	return key, record, v.access.check(err) && ok
}

// walk calls visit for the entries of a collection, starting with the one that seek returns, until
// visit returns false. The walk keeps no cursor between the calls, so visit may change the
// collection.
func (v *View) walk(c *collection, from []byte, to kind.Direction, visit func(key, record []byte) bool) {
	for {
		key, record, ok := v.seek(c, from, to)
		if !ok || !visit(key, record) {
			return
		}
		if from = key; to == kind.AtOrAbove {
			to = kind.Above
		}
	}
}

// unreadable fails the turn because an entry cannot be decoded.
func (v *View) unreadable(c *collection, key []byte, err error) {
	v.access.fail(v.errUnreadable(c, key, err))
}

// errUnreadable returns the failure for an entry that cannot be decoded.
func (v *View) errUnreadable(c *collection, key []byte, err error) error {
	return c.errUnreadable(v.of, v.key, key, err)
}

// errUnreadable is like View.errUnreadable, for the grain with the given kind and key.
func (c *collection) errUnreadable(of, grain string, key []byte, err error) error {
	name, wrong := c.KeyType.ToJSON(key)
	if wrong != nil {
		name = fmt.Appendf(nil, "0x%x", key)
	}
	if e, ok := err.(*failure.Error); ok && isTooNew(e) {
		return failure.New(e.Reason, "entry %s of %s in %s/%s %s", name, c.Name, of, grain, e.Message)
	}
	return failure.Wrap(kind.ErrUnreadable, failure.Internal, "entry %s of %s in %s/%s cannot be read: %s", name, c.Name, of, grain, excerpt(err))
}

// try calls the given function, which runs an ordinary handler, and returns the handler's
// error. If the handler's access to a collection has failed, try returns that error instead.
func (t *Turn) try(run func() error) (err error) {
	defer func() {
		if t.access.failed == nil {
			return
		}
		if lost, ok := recover().(kind.Lost); ok {
			panic(lost) //nolint:forbidigo // the shard has abandoned the handler
		}
		t.leave()
		err = t.access.failed
	}()
	if err = run(); err == nil && t.deleted && !t.purged {
		t.endSubscriptions()
	}
	return err
}
