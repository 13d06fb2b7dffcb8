package actors

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/fanout"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/shape"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// countedTables lists the tables that hold values with versions. A count reads one table in all shards
// before it reads the next. Its cursor is an index in this list, a shard and the next key.
var countedTables = []byte{record.TableState, record.TableEntry, record.TableDedup, record.TableDedup, record.TableMail, record.TableOutbox}

const (
	// The indexes in countedTables of the results of transactions, and of record.TableMail.
	countedTransactions = 3
	countedMail         = 4
	// A page of a count reads about countedRecords records. Each scan costs as much as scanCost records.
	countedRecords = 100_000
	scanCost       = 500
)

// storedIn identifies the values of one version in one place. A stored reply has no name, because a result
// does not name its method. If sent is set, the values are a feed's entries on their way to subscribers.
type storedIn struct {
	place   shape.Place
	name    string
	sent    bool
	version uint32
}

// versionCount counts the values of one kind.
type versionCount struct {
	rt     *Runtime
	kind   int
	counts map[storedIn]uint64
	// heads holds the collections of the grain whose record of heads has the key headsKey.
	heads    []record.Head
	headsKey []byte
}

// CountVersions counts a kind's stored values by place and version, in one page of the records. The caller
// adds up the pages. It fails with UNKNOWN_KIND, INVALID_FIELD or STORE_UNAVAILABLE.
func (r *Runtime) CountVersions(ctx context.Context, in *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	c := &versionCount{rt: r, kind: r.kindOf(in.GetKind()), counts: make(map[storedIn]uint64)}
	if c.kind < 0 {
		return nil, r.unknownKind(in.GetKind())
	}
	declared, ok := r.kinds[c.kind].kind.(kind.Declarer)
	if !ok {
		return nil, failure.New(failure.InvalidField, "%s is a built-in kind, and has no versions", in.GetKind())
	}
	next, err := c.page(ctx, in.GetAfter())
	if err != nil {
		return nil, scanError(ctx, err)
	}
	out, k := &quernv1.MaintenanceServiceCountVersionsResponse{Next: next}, declared.Shape()
	for at, n := range c.counts {
		v := &shape.Value{Place: at.place, Name: at.name}
		count := &quernv1.VersionCount{Place: strings.TrimPrefix(v.Label(), "."), Version: at.version, Records: n, Current: k.Current(v)}
		if count.Migrates = !at.sent && (at.place == shape.State || at.place == shape.Collection); at.sent {
			count.Place += ".sent"
		}
		out.Counts = append(out.Counts, count)
	}
	slices.SortFunc(out.GetCounts(), func(a, b *quernv1.VersionCount) int {
		return cmp.Or(cmp.Compare(a.GetPlace(), b.GetPlace()), cmp.Compare(a.GetVersion(), b.GetVersion()))
	})
	return out, nil
}

// storedVersions counts all values of a kind, some of them twice.
func (r *Runtime) storedVersions(ctx context.Context, name string) (counts map[storedIn]uint64, err error) {
	c := &versionCount{rt: r, kind: r.kindOf(name), counts: make(map[storedIn]uint64)}
	for _, table := range []byte{0, countedMail} { // a message may move to a table that has been read
		for cursor := []byte{table, 0, 0, 0, 0}; cursor != nil && err == nil; {
			cursor, err = c.page(ctx, cursor)
		}
	}
	return c.counts, err
}

// page counts the records at a cursor, which may be empty. It returns the next cursor, or nil at the end.
func (c *versionCount) page(ctx context.Context, cursor []byte) (next []byte, err error) {
	r, table, shard, from := c.rt, 0, uint32(0), []byte(nil)
	if len(cursor) >= 5 {
		table, shard, from = int(cursor[0]), binary.BigEndian.Uint32(cursor[1:]), cursor[5:]
	}
	if (len(cursor) > 0 && len(cursor) < 5) || table >= len(countedTables) || shard >= uint32(len(r.shards)) {
		return nil, failure.New(failure.InvalidField, "invalid cursor; pass the field next of the previous page")
	}
	if ctx, err = r.prepareScan(ctx); err != nil {
		return nil, err
	}
	for room := countedRecords; table < len(countedTables); table, shard = table+1, 0 {
		prefix := []byte{countedTables[table]}
		if table == countedTransactions {
			prefix = record.AppendKindPrefix(nil, prefix[0], handles.KindTransaction)
		} else if table < countedMail { // messages wait at grains of any kind
			prefix = record.AppendKindPrefix(nil, prefix[0], r.kinds[c.kind].kind.Name())
		}
		for ; shard < uint32(len(r.shards)); shard, from = shard+1, nil {
			here := binary.BigEndian.AppendUint32([]byte{byte(table)}, shard)
			if room <= 0 {
				return here, nil
			}
			var failed error
			err := r.scanner.Records.Scan(ctx, shard, slices.Concat(prefix, from), record.PrefixEnd(prefix), func(key, value []byte) bool {
				if room--; room < 0 {
					next = append(here, key[len(prefix):]...)
					return false
				}
				failed = c.add(ctx, shard, table, key[len(prefix):], value)
				return failed == nil
			})
			if room -= scanCost; next != nil || err != nil || failed != nil {
				return next, cmp.Or(err, failed)
			}
		}
	}
	return nil, nil
}

// stateVersion returns the version of an encoded state, or 0 if it is empty.
func stateVersion(state []byte) (version uint32) {
	kind.EachField(state, func(field protowire.Number, v uint64, _ []byte) bool {
		if field == 1 { // GrainState.version
			version = uint32(v)
		}
		return field != 1
	})
	return version
}

// addState counts the record of a state. It counts twice if it has a hold with another version.
func (c *versionCount) addState(value []byte) {
	state, _ := kind.CutMark(record.WithoutEnvelope(value))
	e, _, _ := record.CutEnvelope(value)
	versions := []uint32{stateVersion(state)}
	if h := new(storev1.Hold); e.Hold != nil && proto.Unmarshal(e.Hold, h) == nil {
		versions = slices.Compact(append(versions, stateVersion(h.GetEffects().GetState())))
	}
	for _, version := range versions {
		if version != 0 {
			c.counts[storedIn{place: shape.State, version: version}]++
		}
	}
}

// add counts the values in a record of the table with the given index. The key lacks the table and the kind. A
// malformed record has no values.
func (c *versionCount) add(ctx context.Context, shard uint32, table int, key, value []byte) error {
	if table == countedTransactions {
		for _, call := range c.rt.storedCalls(value, c.kind) {
			c.counts[storedIn{place: shape.Reply, version: max(1, call.GetVersion())}]++
		}
		return nil
	}
	switch countedTables[table] {
	case record.TableState:
		c.addState(value)
	case record.TableEntry:
		return c.addEntry(ctx, shard, key, value)
	case record.TableDedup:
		if r, err := record.DecodeResult(value); err == nil && r.Refusal == nil && r.At > 1 { // a binding has the time 1
			c.addTagged(shape.Reply, "", r.Reply)
		}
	default:
		if msg, err := decodeMessage(0, value); err == nil {
			c.addMessage(msg)
		}
	}
	return nil
}

func (c *versionCount) addTagged(place shape.Place, name string, value []byte) {
	version, _ := kind.CutVersion(value)
	c.counts[storedIn{place: place, name: name, version: version}]++
}

// addEntry counts an entry, unless it only waits for the sweep or belongs to the records of subscriptions.
func (c *versionCount) addEntry(ctx context.Context, shard uint32, key, value []byte) (err error) {
	grain, rest, ok := record.CutName(key)
	e, malformed := kind.ParseEntry(value)
	if !ok || len(rest) < 8 || malformed != nil {
		return nil //nolint:nilerr // see add
	}
	if headsKey := record.AppendHeadsKey(nil, c.rt.kinds[c.kind].kind.Name(), string(grain)); !bytes.Equal(headsKey, c.headsKey) {
		c.heads, c.headsKey = nil, headsKey
		var broken error
		err = c.rt.scanner.Records.Read(ctx, shard, [][]byte{headsKey}, func(_ int, stored []byte) { c.heads, broken = record.DecodeHeads(stored) })
		err = cmp.Or(err, broken)
	}
	for i := range c.heads {
		h := c.heads[i].Stored()
		seq, _, _ := kind.CutKeyUint(rest[8:])
		if h.Generation == binary.BigEndian.Uint64(rest) && !strings.Contains(h.Name, ".") && (!h.IsFeed() || seq >= h.First()) {
			c.counts[storedIn{place: shape.Collection, name: h.Name, version: e.Version}]++
		}
	}
	return err
}

func (c *versionCount) addMessage(msg *message) {
	switch {
	case msg.ofFeed() && c.rt.kindOf(msg.GetFromKind()) != c.kind:
	case msg.isEnvelope():
		if e, err := fanout.Open(&msg.MessageRecord); err == nil && len(e.Keys()) > 0 {
			for i := range e.Len(0) {
				one := new(message)
				e.Unpack(&one.MessageRecord, 0, i)
				c.addMessage(one)
			}
		}
	case msg.ofFeed():
		if h := msg.header(); msg.GetMethod() == fanout.MethodEntry && h.GetVersion() != 0 { // no upgrade converts an entry without a version
			c.counts[storedIn{place: shape.Collection, name: h.GetFeed(), sent: true, version: h.GetVersion()}]++
		}
	case c.rt.kindOf(msg.GetKind()) != c.kind:
	case msg.GetTask() == nil:
		c.addTagged(shape.Request, msg.handler(), msg.GetRequest())
	default:
		c.addTagged(shape.Task, msg.handler(), msg.GetRequest())
		if t := msg.GetTask(); t.GetEnded() && t.GetError() == nil {
			c.addTagged(shape.Result, msg.handler(), t.GetReply())
		}
	}
}
