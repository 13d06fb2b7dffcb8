package scan

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Export returns one page of an export, without the epoch. It fails with UNKNOWN_KIND if the kind
// is neither served nor stored, and with INVALID_FIELD if the cursor is invalid.
func (s *Scanner) Export(ctx context.Context, q *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	p := &exporter{s: s, q: q, out: new(quernv1.TransferServiceExportResponse)}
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
	name  string       // the name under which the kind is stored
	kind  *Kind        // nil if this node does not serve the kind
	after string       // the last key of the previous page
	size  atomic.Int64 // approximate bytes read for the page
	// incoming holds the messages in transit to grains of the kind, by the recipient's key.
	incoming map[string][]inTransit
}

// inTransit is a message in an outbox, together with the shard that sent it.
type inTransit struct {
	from    uint32
	number  uint64
	encoded []byte
}

// page fills p.out. A cursor has the form "kind/key".
func (p *exporter) page(ctx context.Context) (err error) {
	if p.q.GetAfter() == "" {
		p.name, err = p.first(ctx)
	} else if name, after, ok := strings.Cut(p.q.GetAfter(), "/"); ok && name != "" && p.asksFor(name) {
		p.name, p.after = name, after
	} else {
		return failure.New(failure.InvalidField, "cursor %q does not belong to this export", p.q.GetAfter())
	}
	if err != nil || p.name == "" {
		return err
	}
	p.out.Kind = p.name
	if k, err := p.s.FindKind(p.name); err == nil {
		p.kind = &k
	}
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
	end, complete, err := p.keys(ctx)
	switch {
	case err != nil:
		return err
	case !complete:
		p.out.Next = p.name + "/" + end
	case p.q.GetKind() == "":
		if name, err := p.s.kindAfter(ctx, p.name); err != nil {
			return err
		} else if name != "" {
			p.out.Next = name + "/"
		}
	}
	return nil
}

// asksFor reports whether the request covers the kind with the given stored name. The caller is
// authorized for the kind that the request names, so a cursor must not lead to another kind.
func (p *exporter) asksFor(stored string) bool {
	asked := p.q.GetKind()
	if k, err := p.s.FindKind(asked); err == nil {
		asked = k.Name()
	}
	return asked == "" || asked == stored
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

// sends reports whether grains of the kind can have messages.
func (p *exporter) sends() bool { return p.kind == nil || p.kind.UserCode }

// keys adds the keys of the page to p.out. It returns the page's last key, and reports whether the
// kind has no further keys.
func (p *exporter) keys(ctx context.Context) (end string, complete bool, err error) {
	found, complete, err := p.find(ctx)
	if err != nil || len(found) == 0 {
		return "", true, err
	}
	if len(found) > int(p.q.GetLimit()) {
		found, complete = found[:p.q.GetLimit()], false
	}
	records := make([]quernv1.KeyRecord, len(found)) // one allocation for all keys
	for i := range found {
		records[i].Key, records[i].State, records[i].More = found[i].key, found[i].state, found[i].more
	}
	if err := p.complete(ctx, records); err != nil {
		return "", false, err
	}
	finish := p.newFinisher()
	for i := range records {
		if records[i].GetMore() { // not read, because the page is full
			return records[i-1].GetKey(), false, nil
		}
		if finish.key(&records[i]) {
			p.out.Keys = append(p.out.Keys, &records[i])
		}
	}
	return records[len(records)-1].GetKey(), complete, nil
}

// countKeys estimates the number of keys with a prefix. Keys are spread evenly over the shards, so
// countKeys counts the keys of only as many shards as it needs for a large sample.
func (s *Scanner) countKeys(ctx context.Context, name, prefix string) (uint64, error) {
	const enough = 10_000
	from := record.AppendStateKey(nil, name, prefix)
	shards, n := 0, 0
	for shards < s.Shards && n < enough {
		err := s.Records.Scan(ctx, uint32(shards), from, record.PrefixEnd(from), func([]byte, []byte) bool {
			n++
			return true
		})
		if err != nil {
			return 0, err
		}
		shards++
	}
	return uint64(n * s.Shards / max(shards, 1)), nil
}

// finisher prepares the states of a page for output.
type finisher struct {
	expirer     *evaluator       // set if the kind's states can expire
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
	return len(r.GetState()) > 0 || r.Answers != nil || r.Guards != nil || r.Messages != nil
}
