package query

import (
	"context"
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Window is the result of a page or a total, which reads again only what commits have touched. It learns about commits
// through notices. A notice says only where to look, so one that is late or repeated does no harm.
//
// Notice, Reset and Stale may be called at any time. The other methods must not be called concurrently.
type Window struct {
	// From and To bound the keys of the records that concern the window: From <= key < To.
	From, To []byte

	scanner  *Scanner
	query    *query
	catchUp  func(context.Context) (context.Context, error)
	contents contents

	mu      sync.Mutex
	where   *Criteria // for notices; reads use that of the query
	pending pending
	// refreshing is set during Refresh, which may extend a page beyond its last row.
	refreshing bool
}

// contents is the part of a window that differs between pages and totals.
type contents interface {
	// notice adds what a matching entry makes outdated to p, and reports whether there is any such thing. The
	// window's mutex is held.
	notice(p *pending, shard uint32, position, key []byte, moved bool) bool
	// read brings the contents up to date. It returns what it must read again next time, because a transaction can be
	// acknowledged before its holds end, and therefore without a notice.
	read(ctx context.Context, p pending, r *Refreshed) (held pending, err error)
	reply(out proto.Message)
}

// pending lists what a window has to read again.
type pending struct {
	all    bool
	shards map[uint32]bool
	grains map[string]uint32 // the shard of each key
}

func newPending() pending {
	return pending{shards: make(map[uint32]bool), grains: make(map[string]uint32)}
}

func (p *pending) add(other pending) {
	p.all = p.all || other.all
	maps.Copy(p.shards, other.shards)
	maps.Copy(p.grains, other.grains)
}

// Refreshed describes a call of [Window.Refresh].
type Refreshed struct {
	// Changed is set if the reply may differ from the previous one.
	Changed bool
	// Bytes estimates the window's memory.
	Bytes int
}

// NewWindow returns a stale window for a request of Find or Total, which it keeps. It does no I/O. The function catchUp
// returns a context for reads that see every acknowledged commit.
func (s *Scanner) NewWindow(
	k kind.Indexer, request proto.Message, catchUp func(context.Context) (context.Context, error),
) (_ *Window, err error) {
	w := &Window{scanner: s, catchUp: catchUp, pending: newPending()}
	w.pending.all = true
	switch in := request.(type) {
	case *quernv1.KeyServiceFindRequest:
		w.contents = &pageContents{Window: w}
		w.query, err = s.newQuery(k, in)
	case *quernv1.KeyServiceTotalRequest:
		if _, _, _, err := s.newTotal(k, in); err != nil {
			return nil, err
		}
		w.contents = &totalContents{Window: w, request: in}
		w.query, err = s.newQuery(k, &quernv1.KeyServiceFindRequest{Index: in.GetIndex(), Tag: in.GetTag(), Where: in.GetWhere()})
	default:
		err = failure.New(failure.InvalidField, "%T is neither a page nor a total", request)
	}
	if err != nil {
		return nil, err
	}
	w.From, w.To = w.query.from, w.query.to
	w.where = w.query.where.clone()
	return w, nil
}

// Notice reports whether the window needs a refresh because a commit has touched a key in its range. The argument moved
// is false if only the state of the entry's grain has changed.
func (w *Window) Notice(shard uint32, key []byte, moved bool) bool {
	position := key[len(w.query.prefix):]
	w.mu.Lock()
	defer w.mu.Unlock()
	matches, err := w.where.Match(position)
	if err != nil { // the refresh reports the entry, unless it has been removed
		w.pending.all = true
		return true
	}
	return matches && (w.pending.all || w.contents.notice(&w.pending, shard, position, w.where.Key(), moved))
}

// Reset reports whether the window needs a refresh because anything in some shards may have changed.
func (w *Window) Reset(shards []uint32) (stale bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, shard := range shards {
		if len(w.query.shards) > 1 || w.query.shards[0] == shard {
			w.pending.shards[shard] = true
			stale = true
		}
	}
	return stale
}

// Stale reports whether the window needs a refresh.
func (w *Window) Stale() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.pending.all || len(w.pending.shards) > 0 || len(w.pending.grains) > 0
}

// Refresh reads what is pending. The function collect must deliver the notices of all commits that have begun. After an
// error, the window has no reply until a refresh succeeds.
func (w *Window) Refresh(ctx context.Context, collect func(context.Context) error) (r Refreshed, err error) {
	// The notices must be taken before the replica catches up. Otherwise the read could precede the commit of one.
	taken := w.take()
	reads, err := w.catchUp(ctx)
	var again pending
	if err == nil {
		err = w.scanner.isolate(reads, w.query.kind.Name(), func(reads context.Context) (err error) {
			// The snapshot may have further commits, and the window must not show only a part of one. Their notices
			// stay pending, because they may also be from commits after the snapshot.
			if isolated(reads) && !taken.all {
				if err := collect(ctx); err != nil {
					return err
				}
				w.mu.Lock()
				taken.add(w.pending)
				w.mu.Unlock()
			}
			again, err = w.contents.read(reads, taken, &r)
			return err
		})
	}
	if err != nil {
		w.scanner.memoOf(w.query.kind.Name()).forgetMarkers() // an outdated marker may be the cause
		again.all = true
		r.Changed = true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending.add(again)
	w.refreshing = false
	return r, err
}

// take begins a refresh, and returns what is pending.
func (w *Window) take() pending {
	w.mu.Lock()
	defer w.mu.Unlock()
	taken := w.pending
	w.pending = newPending()
	w.refreshing = true
	return taken
}

// Reply fills in the response to the window's request. The elements of the response must not be modified.
func (w *Window) Reply(out proto.Message) { w.contents.reply(out) }
