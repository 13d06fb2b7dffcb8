package inspect

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	"github.com/quern-io/quern/internal/values/shape"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// This file finds the values of a user-defined kind in the store. The type check and the count of versions
// both read through it. Exports and purges work on whole grains instead, and migrations on states and entries;
// TestEveryPlaceOfAValueIsKnown checks exports and purges against the same places.

// A source is a range of records that can contain values. The cursors of counts contain these numbers.
type source uint8

const (
	sourceStates source = iota
	sourceEntries
	sourceResults
	sourceTransactions // the results of transactions, which contain the replies of their calls
	sourceMail
	sourceOutbox
	sourceDecisions // the entries and messages in the holds of committed transactions
	sourceHeads     // the first entries of each collection, without a scan of all entries
)

// allSources lists the sources, in the order of a count. Together they read the tables that have
// the trait record.HasValues.
var allSources = []source{
	sourceDecisions, sourceStates, sourceHeads, sourceEntries, sourceResults, sourceTransactions, sourceMail, sourceOutbox,
}

// sourcesExcept returns all sources but one. sourceHeads and sourceEntries are alternatives.
func sourcesExcept(omitted source) []source {
	return slices.DeleteFunc(slices.Clone(allSources), func(src source) bool { return src == omitted })
}

// sourcesOf returns the sources that show whether a place has values. A value only moves from one of them to
// a later one, except for a message.
func sourcesOf(place shape.Place) []source {
	switch place {
	case shape.State:
		return []source{sourceStates}
	case shape.Collection:
		return []source{sourceDecisions, sourceHeads}
	case shape.Reply:
		return []source{sourceResults, sourceTransactions}
	default:
		return []source{sourceDecisions, sourceMail, sourceOutbox, sourceMail}
	}
}

// storedValue is one value of a kind. Its slices must not be modified.
type storedValue struct {
	// A stored reply has no name, because a result does not name its method. Record is nil if the value cannot
	// be decoded by itself.
	kind.Stored

	grain string // empty for a reply
	// version is 0 if the value has none, or only stands for a record that belongs to the place.
	version uint32
	// fed is set for a feed's entry on its way to a subscriber. Such an entry is a value of two kinds: it is in
	// the publisher's collection, and is a request of the subscriber. It has the version of the feed.
	fed bool
}

// in reports whether the value may belong to a place.
func (v *storedValue) in(place *shape.Value) bool {
	return v.Place == place.Place && (v.Name == place.Name || v.Place == shape.Reply)
}

const (
	// firstEntries is the number of entries that sourceHeads has of each collection.
	firstEntries = 16
	// valuePageBytes limits the records that are in memory at a time, but a page may exceed it by one record.
	valuePageBytes = 4 << 20
)

// readPage returns up to limit records of a range, and the key of the next record, or nil.
func (ins *Inspector) readPage(ctx context.Context, shard uint32, keys record.Range, limit int) (page []storage.Record, next []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	size := 0
	err := ins.scanner.Records.Scan(ctx, shard, keys.From, keys.To, func(key, value []byte) bool {
		if len(page) == limit || size > valuePageBytes {
			next = bytes.Clone(key)
			return false
		}
		page = append(page, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		size += len(value)
		return true
	})
	return page, next, cmp.Or(err, ctx.Err())
}

// readRecord returns one record, or nil if it does not exist.
func (ins *Inspector) readRecord(ctx context.Context, shard uint32, key []byte) (value []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	err := ins.scanner.Records.Read(ctx, shard, [][]byte{key}, func(_ int, stored []byte) { value = bytes.Clone(stored) })
	return value, err
}

// valueReader passes the values of one kind to a function. One goroutine uses it at a time. A malformed
// message or result has no values, because no program can read it.
type valueReader struct {
	from  *Inspector
	kind  string // the stored name; the node need not serve the kind
	yield func(storedValue)
	// wantsEntries selects the collections whose entries sourceHeads has. It may be nil.
	wantsEntries func(collection string) bool
	// heads has the collections of the grain whose record of heads has the key headsKey.
	heads    []record.Head
	headsKey []byte
}

// keysOf returns the records of a source that can concern the kind.
func (rd *valueReader) keysOf(src source) record.Range {
	var prefix []byte
	switch src {
	case sourceStates:
		prefix = record.AppendKindPrefix(nil, record.TableState, rd.kind)
	case sourceEntries:
		prefix = record.AppendKindPrefix(nil, record.TableEntry, rd.kind)
	case sourceResults:
		prefix = record.AppendKindPrefix(nil, record.TableDedup, rd.kind)
	case sourceTransactions:
		prefix = record.AppendKindPrefix(nil, record.TableDedup, handles.KindTransaction)
	case sourceMail:
		prefix = []byte{record.TableMail} // reminders wait at grains of any kind
	case sourceOutbox:
		prefix = []byte{record.TableOutbox}
	case sourceDecisions:
		prefix = []byte{record.TableDecisions}
	case sourceHeads:
		prefix = record.AppendKindPrefix(nil, record.TableHeads, rd.kind)
	}
	return record.Range{From: prefix, To: record.PrefixEnd(prefix)}
}

// is reports whether a name or an alias belongs to the kind.
func (rd *valueReader) is(name string) bool {
	return name == rd.kind || rd.from.kinds.StoredName(name) == rd.kind
}

// read yields the values of one record of a source.
func (rd *valueReader) read(ctx context.Context, shard uint32, src source, stored storage.Record) error {
	_, key, _ := record.CutName(stored.Key[1:]) // without the table and the kind
	switch src {
	case sourceStates:
		rd.readState(string(key), stored.Value)
	case sourceEntries:
		return rd.readEntry(ctx, shard, key, stored.Value)
	case sourceResults:
		result, err := record.DecodeResult(stored.Value)
		if err == nil && result.Refusal == nil && result.At > 1 { // a binding has the time 1
			version, _ := kind.CutVersion(result.Reply)
			rd.yieldReply(version)
		}
	case sourceTransactions:
		rd.readTransaction(stored.Value)
	case sourceMail:
		rd.readStoredMessage(stored.Value)
	case sourceOutbox:
		return rd.readOutgoing(ctx, shard, stored)
	case sourceDecisions:
		return rd.readDecisions(ctx, stored.Value)
	case sourceHeads:
		return rd.readHeads(ctx, shard, string(key), stored.Value)
	}
	return nil
}

func (rd *valueReader) readStoredMessage(value []byte) {
	msg := new(storev1.MessageRecord)
	if record.DecodeMessage(value, msg) == nil {
		rd.readMessage(msg)
	}
}

// readOutgoing yields the values of the messages in a record of an outbox, except for those that have arrived.
func (rd *valueReader) readOutgoing(ctx context.Context, shard uint32, stored storage.Record) error {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	arrivals := record.Arrivals{Store: rd.from.scanner.Records}
	messages, _ := record.ParseOutbox(stored.Key, stored.Value) // no program can misread an outbox that its shard cannot load
	for _, m := range messages {
		arrived, err := arrivals.Has(ctx, shard, m)
		if err != nil {
			return err
		}
		if !arrived {
			rd.readStoredMessage(m.Message)
		}
	}
	return nil
}

func (rd *valueReader) yieldReply(version uint32) {
	rd.yield(storedValue{Place: shape.Reply, version: version})
}

// yieldTagged yields a request, or the reply of a task.
func (rd *valueReader) yieldTagged(place shape.Place, name, grain string, value []byte) {
	version, _ := kind.CutVersion(value)
	rd.yield(storedValue{Place: place, Name: name, Record: value, grain: grain, version: version})
}

// yieldEntry yields an entry, unless it belongs to the records of subscriptions.
func (rd *valueReader) yieldEntry(collection, grain string, key, value []byte) {
	if !strings.Contains(collection, ".") {
		e, _ := kind.ParseEntry(value)
		rd.yield(storedValue{Place: shape.Collection, Name: collection, Key: key, Record: value, grain: grain, version: e.Version})
	}
}

// readState yields a grain's state, and the state in its hold unless that has the same version.
func (rd *valueReader) readState(grain string, value []byte) {
	hold, _ := record.HoldOf(value) // no program can misread a hold that its shard cannot load
	var first uint32
	for _, state := range [][]byte{record.WithoutHeader(value), hold.GetEffects().GetState()} {
		state, _ = kind.CutMark(state)
		version := stateVersion(state)
		if len(state) > 0 && (first == 0 || version != first) {
			rd.yield(storedValue{Place: shape.State, Record: state, grain: grain, version: version})
		}
		first = version
	}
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

// readEntry yields an entry, unless it only waits for the sweep. The key begins with the grain's key.
func (rd *valueReader) readEntry(ctx context.Context, shard uint32, key, value []byte) error {
	grain, rest, ok := record.CutName(key)
	if !ok || len(rest) < 8 {
		return nil
	}
	if headsKey := record.AppendHeadsKey(nil, rd.kind, string(grain)); !bytes.Equal(headsKey, rd.headsKey) {
		stored, err := rd.from.readRecord(ctx, shard, headsKey)
		if err != nil {
			return err
		}
		heads, err := record.DecodeHeads(stored)
		if err != nil {
			return err
		}
		rd.heads = heads
		rd.headsKey = headsKey
	}
	for i := range rd.heads {
		h := rd.heads[i].Stored()
		seq, _, _ := kind.CutKeyUint(rest[8:])
		if h.Generation == binary.BigEndian.Uint64(rest) && (!h.IsFeed() || seq >= h.First()) {
			rd.yieldEntry(h.Name, string(grain), rest[8:], value)
		}
	}
	return nil
}

// readHeads yields a value without a record for each of a grain's collections, even for a feed that has only
// its sequence number left. It also yields the first entries of the collections that the reader wants.
func (rd *valueReader) readHeads(ctx context.Context, shard uint32, grain string, value []byte) error {
	heads, err := record.DecodeHeads(value)
	if err != nil {
		return err
	}
	for i := range heads {
		h := heads[i].Stored()
		rd.yieldEntry(h.Name, grain, nil, nil)
		if h.Len == 0 || rd.wantsEntries == nil || !rd.wantsEntries(h.Name) {
			continue
		}
		keys, prefix := h.Entries(rd.kind, grain)
		page, _, err := rd.from.readPage(ctx, shard, keys, firstEntries)
		if err != nil {
			return err
		}
		for _, entry := range page {
			rd.yieldEntry(h.Name, grain, entry.Key[len(prefix):], entry.Value)
		}
	}
	return nil
}

func (rd *valueReader) readTransaction(value []byte) {
	stored, err := record.DecodeResult(value)
	var reply quernv1.TransactionServiceCommitResponse
	if err != nil || proto.Unmarshal(stored.Reply, &reply) != nil {
		return
	}
	for _, result := range reply.GetResults() {
		if call := result.GetCall(); call != nil && rd.is(call.GetKind()) {
			rd.yieldReply(max(1, call.GetVersion()))
		}
	}
}

// readDecisions yields the entries and messages of the transactions that a shard has committed. They have
// happened, although their holds may not have ended.
func (rd *valueReader) readDecisions(ctx context.Context, value []byte) error {
	read := func(shard uint32, key []byte) ([]byte, error) { return rd.from.readRecord(ctx, shard, key) }
	return rd.from.scanner.EachCommittedHold(value, read, func(h query.CommittedHold) error {
		rd.readEffects(h)
		return nil
	})
}

// hasNoValue reports whether the requests of a method have one of the engine's types.
func hasNoValue(method string) bool { return fanout.IsMethod(method) || method == kind.MethodExpire }

func (rd *valueReader) readEffects(h query.CommittedHold) {
	for _, change := range h.Effects.GetCollections().GetChanges() {
		for _, entry := range change.GetEntries() {
			if rd.is(h.Kind) && !entry.GetDeleted() {
				rd.yieldEntry(change.GetName(), h.Key, entry.GetKey(), entry.GetValue())
			}
		}
	}
	for _, m := range h.Effects.GetMessages() {
		if m.GetCancel() || hasNoValue(m.GetMethod()) || !rd.is(m.GetKind()) {
			continue
		}
		if m.GetTimeoutMs() != 0 {
			rd.yieldTagged(shape.Task, strings.TrimPrefix(m.GetMethod(), kind.TaskPrefix), m.GetKey(), m.GetRequest())
		} else {
			rd.yieldTagged(shape.Request, strings.TrimPrefix(m.GetMethod(), kind.TickPrefix), m.GetKey(), m.GetRequest())
		}
	}
}

func (rd *valueReader) readMessage(msg *storev1.MessageRecord) {
	switch task := msg.GetTask(); {
	case record.IsEnvelope(msg):
		e, err := fanout.Open(msg)
		if err != nil || len(e.Keys()) == 0 {
			return
		}
		for i := range e.Len(0) { // all subscribers get the same entries
			one := new(storev1.MessageRecord)
			e.Unpack(one, 0, i)
			rd.readMessage(one)
		}
	case msg.GetMethod() == fanout.MethodEntry:
		entry := record.FeedHeader(msg)
		if rd.is(msg.GetFromKind()) {
			rd.yield(storedValue{Place: shape.Collection, Name: entry.GetFeed(), version: entry.GetVersion(), fed: true})
		}
		if rd.is(msg.GetKind()) {
			rd.yield(storedValue{Place: shape.Request, Name: entry.GetMethod(), version: entry.GetVersion(), fed: true})
		}
	case hasNoValue(msg.GetMethod()) || !rd.is(msg.GetKind()):
		return
	case task == nil:
		rd.yieldTagged(shape.Request, record.Handler(msg), msg.GetKey(), msg.GetRequest())
	default:
		rd.yieldTagged(shape.Task, record.Handler(msg), msg.GetKey(), msg.GetRequest())
		if task.GetEnded() && task.GetError() == nil {
			rd.yieldTagged(shape.Result, record.Handler(msg), msg.GetKey(), task.GetReply())
		}
	}
}
