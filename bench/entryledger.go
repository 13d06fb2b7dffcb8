package bench

import (
	"hash/crc32"
	"slices"
	"sync"
)

// entryLedger records, for each map entry, the last acknowledged put and the puts with an unknown
// outcome.
type entryLedger struct {
	mu       sync.Mutex      // guards all fields while the load runs
	accounts []entryAccount  // indexed by key
	unknown  map[int][]stamp // indexed by key
}

// entryAccount is the ledger's record for one key.
type entryAccount struct {
	// The field "top" is the highest version that a put returned, and the field "last" is the stamp
	// of that put. Before the first put, the field "top" is the version from before the load.
	top  uint64
	last stamp
	puts int64 // the number of acknowledged puts
	// sum is the checksum of the value before the load.
	sum uint32
	// made is true if the key did not exist before the run.
	made bool
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func newEntryLedger(keys int) *entryLedger {
	return &entryLedger{accounts: make([]entryAccount, keys), unknown: make(map[int][]stamp)}
}

// open records the state of key k before the load.
func (l *entryLedger) open(k int, version uint64, sum uint32, made bool) {
	l.accounts[k] = entryAccount{top: version, sum: sum, made: made}
}

// lookUp records the highest known version of the key in each pending put. The put must return a
// higher version.
func (l *entryLedger) lookUp(all []*flight) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range all {
		f.version = l.accounts[f.key].top
	}
}

// observe records acknowledged puts.
func (l *entryLedger) observe(all []observation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range all {
		put := &all[i]
		a := &l.accounts[put.key]
		a.puts++
		if version := uint64(put.value); version > a.top {
			a.top, a.last = version, put.stamp
		}
	}
}

// The method uncertain records a put with an unknown outcome.
func (l *entryLedger) uncertain(k int, s stamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unknown[k] = append(l.unknown[k], s)
}

// compare checks the entry that was read back for key k against the ledger, and adds the result to
// the tally. Only the last put of a key is visible, so the last put stands for all earlier puts.
// If that put is missing, one operation counts as lost. If the entry holds a value that no put
// explains, one operation counts as doubled. compare must be called only after the load has ended.
func (l *entryLedger) compare(t *tally, k int, found entryFound) {
	a := &l.accounts[k]
	t.acked += a.puts
	t.applied += a.puts
	switch {
	case found.version < a.top:
		t.lost++
		t.applied--
	case found.version == a.top && found.holds(a):
	case found.version == a.top: // a different value with the same version
		t.lost++
		t.doubled++
	case found.stamp != 0 && slices.Contains(l.unknown[k], found.stamp):
		t.applied++
	default:
		t.doubled++
		t.applied++
	}
}

// entryFound is an entry that was read back.
type entryFound struct {
	version uint64
	sum     uint32
	stamp   stamp // 0 if the value is not from this run
}

// The method holds reports whether the entry has the value of the last put recorded in the
// account. If there was no put, the method reports whether the entry still has its value from
// before the load.
func (f entryFound) holds(a *entryAccount) bool {
	if a.last == 0 {
		return f.sum == a.sum
	}
	return f.stamp == a.last
}
