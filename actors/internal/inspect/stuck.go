package inspect

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Stuck messages are listed like keys: from the stored records, without turns, on any node. Inboxes
// also hold all reminders, of which there may be millions. The listing therefore reads only the
// inboxes that the shard's owner names from its failure table. It reads all inboxes of a shard if the
// owner names none, because it is unreachable, has just started or has too many to name.

const (
	// A page of stuck messages ends after it has read stuckPageRecords records, even if none of them
	// matched. Starting to read a range counts as stuckRangeRecords records.
	stuckPageRecords  = 100_000
	stuckRangeRecords = 100
	// stuckPageBytes is the size of the stored messages at which a page is full.
	stuckPageBytes = 1 << 20
)

// trouble returns the status and the error of a stuck message.
func trouble(msg *storev1.MessageRecord) (status, why string) {
	if record.Kept(msg) {
		return "refused", record.RefusalOf(msg.GetRefusal()).Error()
	}
	return "failed", msg.GetFailure()
}

// ListStuck returns a page of stuck messages. in.Limit must be positive. The function "locate" is
// called at most once, and returns the inboxes that all nodes have named. ListStuck fails with
// UNKNOWN_KIND, INVALID_FIELD or STORE_UNAVAILABLE.
func (ins *Inspector) ListStuck(
	ctx context.Context, in *quernv1.MessageServiceListRequest, locate func() []*quernv1.StuckInboxes,
) (*quernv1.MessageServiceListResponse, error) {
	return ins.listMessages(ctx, in, locate, record.Stuck)
}

// ListFailed is like ListStuck, but includes the messages that have failed only once or twice. It reads all
// pending messages. A test needs it because no retry happens while the test's time stands still.
func (ins *Inspector) ListFailed(
	ctx context.Context, in *quernv1.MessageServiceListRequest,
) (*quernv1.MessageServiceListResponse, error) {
	failed := func(msg *storev1.MessageRecord) bool { return record.Stuck(msg) || msg.GetFailure() != "" }
	return ins.listMessages(ctx, in, func() []*quernv1.StuckInboxes { return nil }, failed)
}

func (ins *Inspector) listMessages(ctx context.Context, in *quernv1.MessageServiceListRequest, locate func() []*quernv1.StuckInboxes,
	includes func(*storev1.MessageRecord) bool,
) (*quernv1.MessageServiceListResponse, error) {
	p, err := ins.newStuckPage(in)
	if err != nil {
		return nil, err
	}
	p.includes = includes
	ctx, err = ins.prepareToShow(ctx, in.GetKind(), in.GetPrefix())
	if err != nil {
		return nil, err
	}
	located := make(map[uint32][][]byte)
	for _, one := range locate() {
		located[one.GetShard()] = one.GetPrefixes()
	}
	from := p.from
	for shard := p.shard; shard < ins.shards && p.next == ""; shard++ {
		prefixes, known := located[shard]
		if !known {
			prefixes = [][]byte{p.table}
		}
		if err := ins.readStuck(ctx, p, shard, from, prefixes); err != nil {
			return nil, err
		}
		from = p.table
	}
	if len(p.found) == 0 && p.next == "" && in.GetAfter() == "" && in.GetKind() != "" && ins.kinds.Index(in.GetKind()) < 0 {
		return nil, ins.kinds.Unknown(in.GetKind())
	}
	out := &quernv1.MessageServiceListResponse{Next: p.next}
	for _, one := range p.found {
		out.Messages = append(out.Messages, ins.describeStuck(one))
	}
	return out, nil
}

// readStuck adds to a page from the records that have one of the sorted prefixes. It starts at the key
// "from", and stops when the page is full.
func (ins *Inspector) readStuck(ctx context.Context, p *stuckPage, shard uint32, from []byte, prefixes [][]byte) error {
	for _, prefix := range prefixes {
		start, end := slices.MaxFunc([][]byte{prefix, from}, bytes.Compare), record.PrefixEnd(prefix)
		if !bytes.HasPrefix(prefix, p.table) || bytes.Compare(start, end) >= 0 {
			continue
		}
		p.records += stuckRangeRecords
		if p.full() {
			p.next = stuckCursor(shard, start)
			return nil
		}
		err := ins.scanner.Records.Scan(ctx, shard, start, end, func(key, value []byte) bool {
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
	includes func(*storev1.MessageRecord) bool
	table    []byte // the prefix of the records to read in each shard
	// The page starts in this shard, at this record.
	shard uint32
	from  []byte

	records, bytes int
	found          []stuckMessage
	next           string // the cursor of the next page, once this page is full
}

type stuckMessage struct {
	kind, key string // the grain at which the message waits
	msg       *storev1.MessageRecord
}

func (ins *Inspector) newStuckPage(in *quernv1.MessageServiceListRequest) (*stuckPage, error) {
	if s := in.GetStatus(); s != "" && s != "refused" && s != "failed" {
		return nil, failure.New(failure.InvalidField, `invalid status %.40q: it must be "refused" or "failed"`, s)
	}
	p := &stuckPage{query: in, table: []byte{record.TableMail}}
	if name := in.GetKind(); name != "" {
		if len(name) > catalog.MaxName {
			return nil, ins.kinds.Unknown(name)
		}
		p.table = record.AppendKindPrefix(nil, record.TableMail, ins.kinds.StoredName(name))
	}
	p.from = p.table
	if in.GetAfter() == "" {
		return p, nil
	}
	// The check of the prefix keeps the listing within the kind for which the caller was authorized.
	cursor, err := base64.RawURLEncoding.DecodeString(in.GetAfter())
	if err != nil || len(cursor) < 4 || binary.BigEndian.Uint32(cursor) >= ins.shards || !bytes.HasPrefix(cursor[4:], p.table) {
		return nil, failure.New(failure.InvalidField, "the cursor %.40q does not come from a page of this list", in.GetAfter())
	}
	p.shard = binary.BigEndian.Uint32(cursor)
	p.from = cursor[4:]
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
	msg := new(storev1.MessageRecord)
	err := record.DecodeMessage(value, msg)
	if err != nil || !p.includes(msg) || (q.GetMethod() != "" && q.GetMethod() != record.Handler(msg)) {
		return
	}
	if status, why := trouble(msg); (q.GetStatus() == "" || q.GetStatus() == status) && strings.Contains(why, q.GetError()) {
		p.found = append(p.found, stuckMessage{kindName, grainKey, msg})
		p.bytes += len(value)
	}
}

func (ins *Inspector) describeStuck(at stuckMessage) *quernv1.StuckMessage {
	msg := at.msg
	status, why := trouble(msg)
	return &quernv1.StuckMessage{
		Ref:    &quernv1.MessageRef{Kind: ins.kinds.CurrentName(at.kind), Key: at.key, Id: record.MessageID(msg)},
		Status: status, Error: strings.ToValidUTF8(why, "\uFFFD"), Failures: msg.GetFailures(),
		From: msg.GetFromKind() + "/" + msg.GetFromKey(), To: msg.GetKind() + "/" + msg.GetKey(),
		Method: record.Handler(msg), Request: string(DescribeRequest(ins.kinds, msg)),
		SentAtMs: msg.GetSentAtMs(), NextAtMs: msg.GetNextAtMs(),
		Task: msg.GetTask() != nil, Schedule: msg.GetRepeat().GetSchedule(),
	}
}

// DescribeRequest returns the request of a message as JSON, or nil if this node cannot decode it.
func DescribeRequest(kinds *catalog.Catalog, msg *storev1.MessageRecord) []byte {
	index := kinds.Index(msg.GetKind())
	if index < 0 {
		if json.Valid(msg.GetRequest()) && utf8.Valid(msg.GetRequest()) {
			return msg.GetRequest()
		}
		return nil
	}
	d, ok := kinds.All()[index].Kind.(kind.Describer)
	if !ok {
		return nil
	}
	method := record.Handler(msg)
	if msg.GetTask() != nil {
		method = msg.GetMethod()
	}
	defer func() { _ = recover() }() // an unmarshaler that panics may be the reason why the message is stuck
	return d.Describe(&quernv1.GrainCommand{
		Kind: msg.GetKind(), Method: method, Request: msg.GetRequest(), Encoding: quernv1.Encoding(msg.GetEncoding()),
	})
}
