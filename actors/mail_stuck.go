package actors

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Stuck messages are listed like keys: from the stored records, without turns, on any node. Inboxes
// also hold all reminders, of which there may be millions. The listing therefore reads only the
// inboxes that the shard's owner names from its failure table. It reads all inboxes of a shard if the
// owner names none, because it is unreachable, has just started or has too many to name.

const (
	// A page of stuck messages ends after it has read stuckPageRecords records, even if none of them
	// matched. Starting to read a range counts as stuckRangeRecords records.
	stuckPageRecords, stuckRangeRecords = 100_000, 100
	// A node names at most namedInboxes inboxes of a shard, and namedBytes of their keys in total.
	namedInboxes, namedBytes = 256, 1 << 20
	// stuckPageBytes is the size of the stored messages at which a page is full.
	stuckPageBytes = 1 << 20
)

// stuck reports whether the message needs an operator's attention.
func (msg *message) stuck() bool {
	return msg.kept() || msg.awaitsKind() || (msg.GetFailure() != "" && msg.GetFailures() >= keepsFailing)
}

// trouble returns the status and the error of a stuck message.
func (msg *message) trouble() (status, why string) {
	if msg.kept() {
		return "refused", record.RefusalOf(msg.GetRefusal()).Error()
	}
	return "failed", msg.GetFailure()
}

// StuckInboxes locates the stuck messages of the shards that this node serves. It omits a shard if it
// cannot name all of that shard's inboxes that have such a message.
func (r *Runtime) StuckInboxes() (shards []*quernv1.StuckInboxes) {
	room := namedBytes
	for _, s := range r.shards {
		grains, known := s.published.Load().mail.failures.stuckGrains(namedInboxes)
		if !known || !s.ownership.isReady() {
			continue
		}
		one, size := &quernv1.StuckInboxes{Shard: s.id}, 0
		for _, id := range grains {
			prefix := record.AppendMailPrefix(nil, id.kind, id.key)
			one.Prefixes, size = append(one.Prefixes, prefix), size+len(prefix)
		}
		if size <= room {
			slices.SortFunc(one.GetPrefixes(), bytes.Compare)
			shards, room = append(shards, one), room-size
		}
	}
	return shards
}

// ListStuck returns a page of stuck messages. in.Limit must be positive. The function "locate" is
// called at most once, and returns the results of StuckInboxes on all nodes. ListStuck fails with
// UNKNOWN_KIND, INVALID_FIELD or STORE_UNAVAILABLE.
func (r *Runtime) ListStuck(ctx context.Context, in *quernv1.MessageServiceListRequest, locate func() []*quernv1.StuckInboxes) (*quernv1.MessageServiceListResponse, error) {
	return r.listMessages(ctx, in, locate, (*message).stuck)
}

// ListFailed is like ListStuck, but includes the messages that have failed only once or twice. It reads all
// pending messages. A test needs it because no retry happens while the test's time stands still.
func (r *Runtime) ListFailed(ctx context.Context, in *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	failed := func(msg *message) bool { return msg.stuck() || msg.GetFailure() != "" }
	return r.listMessages(ctx, in, func() []*quernv1.StuckInboxes { return nil }, failed)
}

func (r *Runtime) listMessages(ctx context.Context, in *quernv1.MessageServiceListRequest, locate func() []*quernv1.StuckInboxes,
	includes func(*message) bool,
) (*quernv1.MessageServiceListResponse, error) {
	p, err := r.newStuckPage(in)
	if err != nil {
		return nil, err
	}
	p.includes = includes
	ctx, err = r.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	located := make(map[uint32][][]byte)
	for _, one := range locate() {
		located[one.GetShard()] = one.GetPrefixes()
	}
	for shard, from := p.shard, p.from; int(shard) < len(r.shards) && p.next == ""; shard, from = shard+1, p.table {
		prefixes, known := located[shard]
		if !known {
			prefixes = [][]byte{p.table}
		}
		if err := r.readStuck(ctx, p, shard, from, prefixes); err != nil {
			return nil, err
		}
	}
	if len(p.found) == 0 && p.next == "" && in.GetAfter() == "" && in.GetKind() != "" && r.kindOf(in.GetKind()) < 0 {
		return nil, r.unknownKind(in.GetKind())
	}
	out := &quernv1.MessageServiceListResponse{Next: p.next}
	for _, one := range p.found {
		out.Messages = append(out.Messages, r.describeStuck(one.at, one.msg))
	}
	return out, nil
}

// readStuck adds to a page from the records that have one of the sorted prefixes. It starts at the key
// "from", and stops when the page is full.
func (r *Runtime) readStuck(ctx context.Context, p *stuckPage, shard uint32, from []byte, prefixes [][]byte) error {
	for _, prefix := range prefixes {
		start, end := slices.MaxFunc([][]byte{prefix, from}, bytes.Compare), record.PrefixEnd(prefix)
		if !bytes.HasPrefix(prefix, p.table) || bytes.Compare(start, end) >= 0 {
			continue
		}
		if p.records += stuckRangeRecords; p.full() {
			p.next = stuckCursor(shard, start)
			return nil
		}
		err := r.scanner.Records.Scan(ctx, shard, start, end, func(key, value []byte) bool {
			if p.full() {
				p.next = stuckCursor(shard, key)
				return false
			}
			p.visit(key, value)
			return true
		})
		if err != nil || p.next != "" {
			return scanError(ctx, err)
		}
	}
	return nil
}

// stuckPage is a page of stuck messages that is being read.
type stuckPage struct {
	query    *quernv1.MessageServiceListRequest
	includes func(*message) bool
	table    []byte // the prefix of the records to read in each shard
	// The page starts in this shard, at this record.
	shard uint32
	from  []byte

	records, bytes int
	found          []stuckMessage
	next           string // the cursor of the next page, once this page is full
}

type stuckMessage struct {
	at  keyID
	msg *message
}

func (r *Runtime) newStuckPage(in *quernv1.MessageServiceListRequest) (*stuckPage, error) {
	if s := in.GetStatus(); s != "" && s != "refused" && s != "failed" {
		return nil, failure.New(failure.InvalidField, `invalid status %.40q: it must be "refused" or "failed"`, s)
	}
	p := &stuckPage{query: in, table: []byte{record.TableMail}}
	if name := in.GetKind(); name != "" {
		if k, err := r.scanKind(name); err == nil {
			name = k.Name()
		} else if len(name) > maxKindName {
			return nil, err
		}
		p.table = record.AppendKindPrefix(nil, record.TableMail, name)
	}
	if p.from = p.table; in.GetAfter() == "" {
		return p, nil
	}
	// The check of the prefix keeps the listing within the kind for which the caller was authorized.
	cursor, err := base64.RawURLEncoding.DecodeString(in.GetAfter())
	if err != nil || len(cursor) < 4 || int64(binary.BigEndian.Uint32(cursor)) >= int64(len(r.shards)) || !bytes.HasPrefix(cursor[4:], p.table) {
		return nil, failure.New(failure.InvalidField, "the cursor %.40q does not come from a page of this list", in.GetAfter())
	}
	p.shard, p.from = binary.BigEndian.Uint32(cursor), cursor[4:]
	return p, nil
}

// stuckCursor encodes the position of the first record of the next page.
func stuckCursor(shard uint32, key []byte) string {
	return base64.RawURLEncoding.EncodeToString(append(binary.BigEndian.AppendUint32(nil, shard), key...))
}

func (p *stuckPage) full() bool {
	return len(p.found) >= int(p.query.GetLimit()) || p.bytes >= stuckPageBytes || p.records >= stuckPageRecords
}

// visit adds a stored message to the page if the message is stuck and matches the query. It skips a
// corrupt record, which is reported when its grain is loaded.
func (p *stuckPage) visit(key, value []byte) {
	p.records++
	q := p.query
	kindName, grainKey, ok := record.ParseMailKey(key)
	if !ok || !strings.HasPrefix(grainKey, q.GetPrefix()) {
		return
	}
	msg, err := decodeMessage(0, value)
	if err != nil || !p.includes(msg) || (q.GetMethod() != "" && q.GetMethod() != msg.handler()) {
		return
	}
	if status, why := msg.trouble(); (q.GetStatus() == "" || q.GetStatus() == status) && strings.Contains(why, q.GetError()) {
		p.found, p.bytes = append(p.found, stuckMessage{keyID{kindName, grainKey}, msg}), p.bytes+len(value)
	}
}

func (r *Runtime) describeStuck(at keyID, msg *message) *quernv1.StuckMessage {
	status, why := msg.trouble()
	return &quernv1.StuckMessage{
		Ref:    &quernv1.MessageRef{Kind: r.currentName(at.kind), Key: at.key, Id: msg.id()},
		Status: status, Error: strings.ToValidUTF8(why, "\uFFFD"), Failures: msg.GetFailures(),
		From: msg.GetFromKind() + "/" + msg.GetFromKey(), To: msg.GetKind() + "/" + msg.GetKey(),
		Method: msg.handler(), Request: string(r.describeRequest(msg)), SentAtMs: msg.GetSentAtMs(), NextAtMs: msg.GetNextAtMs(),
		Task: msg.GetTask() != nil, Schedule: msg.GetRepeat().GetSchedule(),
	}
}
