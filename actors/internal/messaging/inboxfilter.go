package messaging

import (
	"context"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// InboxFilter tells which grains of a shard have no stored messages, so that their loads need not scan their inboxes. A
// missing state does not show that, because a message can wait for a grain that does not exist.
//
// For each kind, it keeps a Bloom filter of the keys that may have messages. One scan of the kind's inboxes builds that
// filter, and each message that is stored from the start of that scan on adds its key. No commit is in flight at that start,
// so no message escapes both. A new activation knows nothing.
//
// A filter cannot forget a key, so it gets worse with time, and a kind with very many messages gets none. One rule covers the
// first filter and all later ones: a scan starts once enough loads have found empty inboxes, and reads only as many records
// as those loads justify.
//
// Its methods must be called in a turn.
type InboxFilter struct {
	shard host.Shard
	kinds map[string]*kindFilter
	// due has the kinds whose scans start when the next commit has ended.
	due []*kindFilter
}

const (
	// firstPatience is the least number of empty inboxes after which a scan starts.
	firstPatience = 8
	// recordsPerLoad is the number of records that a scan may read for each of those inboxes.
	recordsPerLoad = 16
	// filterRecords limits a scan, and with it the size of a filter to 50 kB.
	filterRecords = 8192
	// spareKeys is the room in a filter for the keys of later messages, beyond as many as the scan has found.
	spareKeys = 512
	// filterKeyBytes is the size of a filter for each key.
	filterKeyBytes = 3
)

type kindFilter struct {
	name string
	keys *idempotency.Filter // nil until a scan has read all inboxes
	// empty counts the loads that have scanned an empty inbox since the last scan. The next one is due when it reaches patience.
	empty, patience int
	// stored has the keys that have got messages while scanning is set.
	stored   []string
	scanning bool
}

// Init attaches the filter to its activation.
func (f *InboxFilter) Init(shard host.Shard) { f.shard = shard }

// Excludes reports whether it is certain that neither the store nor the commit in flight has a message in a grain's inbox.
func (f *InboxFilter) Excludes(grain kind.Address) bool {
	k := f.kinds[grain.Kind]
	return k != nil && k.keys != nil && !k.keys.MayContain(grain.Key)
}

// Storing must be called for each message that a commit writes into an inbox.
func (f *InboxFilter) Storing(grain kind.Address) {
	k := f.kinds[grain.Kind]
	if k == nil {
		return
	}
	if k.keys != nil {
		k.keys.Add(grain.Key)
	}
	if k.scanning {
		k.stored = append(k.stored, grain.Key)
	}
}

// FoundEmpty notes that a grain was loaded with an empty inbox.
func (f *InboxFilter) FoundEmpty(grain kind.Address) {
	if f.Excludes(grain) {
		return
	}
	k := f.kinds[grain.Kind]
	if k == nil {
		k = &kindFilter{name: grain.Kind, patience: firstPatience}
		if f.kinds == nil {
			f.kinds = make(map[string]*kindFilter)
		}
		f.kinds[grain.Kind] = k
	}
	if k.empty == k.patience { // the scan is due or running
		return
	}
	k.empty++
	if k.empty == k.patience {
		f.due = append(f.due, k)
	}
}

// Committed starts the scans that are due. It must be called after a commit has ended, and before the next one starts.
func (f *InboxFilter) Committed() {
	for _, k := range f.due {
		k.scanning = true
		limit := min(recordsPerLoad*k.patience, filterRecords)
		f.shard.Read(func(ctx context.Context) func() {
			keys, records, complete := scanInboxKeys(ctx, f.shard, k.name, limit)
			return func() { k.install(keys, records, complete) }
		})
	}
	f.due = nil
}

// scanInboxKeys returns the keys of a kind that have messages, and the number of those messages. It gives up at the limit,
// and after an error, which the loads report if it persists.
func scanInboxKeys(ctx context.Context, shard host.Shard, name string, limit int) (keys []string, records int, complete bool) {
	prefix := record.AppendKindPrefix(nil, record.TableMail, name)
	bytes := 0
	complete = true
	err := host.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), func(stored, value []byte) bool {
		key, _, ok := record.CutName(stored[len(prefix):])
		records++
		bytes += len(value)
		complete = ok && records <= limit && bytes <= pageBytes
		if complete && (len(keys) == 0 || keys[len(keys)-1] != string(key)) {
			keys = append(keys, string(key))
		}
		return complete
	})
	return keys, records, complete && err == nil
}

// install ends a scan. If that is incomplete, the previous filter stays in use.
func (k *kindFilter) install(found []string, records int, complete bool) {
	found = append(found, k.stored...)
	k.stored, k.scanning = nil, false
	k.empty = 0
	if !complete {
		k.patience = min(2*k.patience, filterRecords)
		return
	}
	k.patience = max(firstPatience, 4*records/recordsPerLoad)
	room := 2*len(found) + spareKeys
	k.keys = idempotency.NewFilter(room, filterKeyBytes*room)
	for _, key := range found {
		k.keys.Add(key)
	}
}
