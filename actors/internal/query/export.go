package query

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// Export returns one page of an export, without the epoch. The records must neither change nor have holds; see
// [Scanner.Decided]. Export fails with UNKNOWN_KIND if the kind
// is neither served nor stored, with INVALID_FIELD if the cursor is invalid, and with
// CONDITION_FAILED if the caller would not understand a key.
func (s *Scanner) Export(ctx context.Context, q *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	p := &exporter{s: s, q: q, out: new(quernv1.TransferServiceExportResponse), now: s.Time().UnixMilli()}
	if err := p.page(ctx); err != nil {
		return nil, err
	}
	return p.out, nil
}

// exporter builds one page of an export. All keys of a page have the same kind.
type exporter struct {
	s     *Scanner
	q     *quernv1.TransferServiceExportRequest
	out   *quernv1.TransferServiceExportResponse
	name  string // the name under which the kind is stored
	kind  *Kind  // nil if this node does not serve the kind
	after string // the last key of the previous page
	now   int64  // the time at which user-defined grains count as expired, or 0 if none does
	// incoming holds the messages in transit to grains of the kind, by the recipient's key.
	incoming map[string][]inTransit
}

// inTransit is a message in an outbox, together with the shard that sent it.
type inTransit struct {
	record.Outgoing

	outbox uint32 // the shard that stores the message
}

// compare orders the messages to one grain. Those that its shard has carried over precede all that other shards still have.
func (a inTransit) compare(b inTransit) int {
	return cmp.Or(cmp.Compare(b.To, a.To), cmp.Compare(a.outbox, b.outbox), cmp.Compare(a.Number, b.Number))
}

// page fills p.out. A cursor has the form "kind/key", or is an encoded partCursor.
func (p *exporter) page(ctx context.Context) (err error) {
	if strings.HasPrefix(p.q.GetAfter(), partCursorMark) {
		return p.nextPart(ctx)
	}
	if p.q.GetAfter() == "" {
		p.name, err = p.first(ctx)
	} else if name, after, ok := strings.Cut(p.q.GetAfter(), "/"); ok && p.asksFor(name) {
		p.name, p.after = name, after
	} else {
		return p.foreignCursor()
	}
	if err != nil || p.name == "" {
		return err
	}
	p.setKind(p.name)
	if p.sends() {
		if err := p.readOutboxes(ctx); err != nil {
			return err
		}
	}
	if p.q.GetCount() {
		if p.out.Count, err = p.s.countKeys(ctx, p.name, p.q.GetPrefix()); err != nil {
			return err
		}
	}
	if p.out.Next, err = p.keys(ctx); err != nil || p.out.GetNext() != "" || p.q.GetKind() != "" {
		return err
	}
	name, err := p.s.kindAfter(ctx, p.name)
	if name != "" {
		p.out.Next = name + "/"
	}
	return err
}

func (p *exporter) foreignCursor() error {
	return failure.New(failure.InvalidField, "cursor %.200q does not belong to this export", p.q.GetAfter())
}

// setKind sets the page's kind, given its stored name.
func (p *exporter) setKind(name string) {
	p.name, p.out.Kind = name, name
	if k, err := p.s.FindKind(name); err == nil {
		p.kind = &k
	}
}

// asksFor reports whether the request covers the kind with the given stored name. The caller is
// authorized for the kind that the request names, so a cursor must not lead to another kind.
func (p *exporter) asksFor(stored string) bool {
	return p.q.GetKind() == "" || p.s.storedName(p.q.GetKind()) == stored
}

// first returns the stored name of the first kind to export, or "" if the store is empty.
func (p *exporter) first(ctx context.Context) (string, error) {
	name := p.q.GetKind()
	if name == "" {
		return p.s.kindAfter(ctx, "")
	}
	k, unknown := p.s.FindKind(name)
	if unknown == nil {
		return k.Name(), nil
	}
	found, err := p.s.storedKinds(ctx)
	if err == nil && !slices.Contains(found, name) {
		err = unknown
	}
	return name, err
}

// sends reports whether grains of the kind can have messages and collections.
func (p *exporter) sends() bool { return p.kind == nil || p.kind.UserCode }

// hasExpired reports whether a state belongs to a grain of a user-defined kind that has expired.
func (p *exporter) hasExpired(state []byte) bool { return p.sends() && kind.Expired(state, p.now) }

// keys adds the keys of the page to p.out. It returns the cursor of the next page, or "" if the kind
// has no further keys.
func (p *exporter) keys(ctx context.Context) (next string, err error) {
	found, complete, err := p.find(ctx)
	if err != nil || len(found) == 0 {
		return "", err
	}
	records := make([]quernv1.KeyRecord, min(len(found), int(p.q.GetLimit()))) // one allocation for all keys
	for i := range records {
		_, marked := kind.CutMark(found[i].state)
		records[i].Key = found[i].key
		records[i].State = found[i].state
		records[i].More = found[i].more || (marked && p.sends())
		if !records[i].GetMore() && p.hasExpired(found[i].state) {
			records[i].State = nil
		}
	}
	n, rest, err := p.complete(ctx, records)
	if err != nil {
		return "", err
	}
	finish := p.newFinisher()
	for i := range records[:n] {
		r := &records[i]
		if !p.q.GetParts() && (r.GetMore() || r.Collections != nil) {
			return "", failure.New(failure.ConditionFailed,
				"%s/%s has collections or more than %d stored results, which only a request with the field parts gets; set it, or upgrade quern export", p.name, r.GetKey(), wholeAnswers)
		}
		if finish.key(r) {
			p.out.Keys = append(p.out.Keys, r)
		}
	}
	switch {
	case rest != nil:
		return rest.encode(), nil
	case complete && n == len(found):
		return "", nil
	default:
		return p.name + "/" + records[n-1].GetKey(), nil
	}
}

// countKeys estimates the number of keys with a prefix. Keys are spread evenly over the shards, so
// countKeys counts the keys of only as many shards as it needs for a large sample.
func (s *Scanner) countKeys(ctx context.Context, name, prefix string) (uint64, error) {
	const enough = 10_000
	from := record.AppendStateKey(nil, name, prefix)
	keys := storage.KeyRange{From: from, To: record.PrefixEnd(from)}
	counts, err := s.countUpTo(ctx, s.allShards(), fewKeys, keys)
	if err != nil {
		return 0, err
	}
	shards, n := 0, 0
	for ; shards < s.Shards && n < enough; shards++ {
		if counts[shards] < fewKeys {
			n += counts[shards]
			continue
		}
		err := s.Records.Scan(ctx, uint32(shards), keys.From, keys.To, func([]byte, []byte) bool {
			n++
			return true
		})
		if err != nil {
			return 0, err
		}
	}
	return uint64(n * s.Shards / max(shards, 1)), nil
}

// finisher prepares the states of a page for output.
type finisher struct {
	expirer     *evaluator       // set if the kind is built in
	transcriber kind.Transcriber // set if the kind's states can be converted to JSON
}

func (p *exporter) newFinisher() (f finisher) {
	if p.kind == nil {
		return f
	}
	if !p.kind.UserCode {
		f.expirer = p.s.newEvaluator(*p.kind)
	}
	f.transcriber, _ = p.kind.Kind.(kind.Transcriber)
	return f
}

// key removes the key's state if the state has expired, and otherwise converts the state to JSON if
// possible. It reports whether the key still has anything to export.
func (f finisher) key(r *quernv1.KeyRecord) bool {
	if f.expirer != nil && len(r.GetState()) > 0 {
		if _, exists := f.expirer.value(&entry{key: r.GetKey(), state: r.GetState()}, &Query{}); !exists {
			r.State = nil
		}
	}
	if f.transcriber != nil && len(r.GetState()) > 0 {
		if state, ok := f.transcriber.ToJSON(r.GetState()); ok {
			r.State = state
		}
	}
	return len(r.GetState()) > 0 || r.Answers != nil || r.Guards != nil || r.Messages != nil || r.Collections != nil || r.GetMore()
}
