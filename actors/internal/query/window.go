package query

import (
	"context"
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Window is the result of a page or a total, which reads again only what commits have touched. It learns about commits
// through notices. A notice says only where to look, so one that is late or repeated does no harm.
//
// Notice, Reset and Stale may be called at any time. Reply and [Refresh] must not be called concurrently.
type Window struct {
	// From and To bound the keys of the records that concern the window: From <= key < To.
	From, To []byte

	scanner  *Scanner
	query    *query
	catchUp  func(context.Context) (context.Context, error)
	contents contents
	bytes    int  // as in Refreshed
	cost     Cost // of the read in progress

	mu      sync.Mutex
	where   *Criteria // for notices; reads use that of the query
	pending pending
	// refreshing is set during Refresh, which may extend a page beyond its last row.
	refreshing bool
	// expires is the earliest expiry of a grain that the window has read, or 0. The notice of its deletion can be late.
	expires int64
}

// contents is the part of a window that differs between pages and totals.
type contents interface {
	// notice adds what a matching entry makes outdated to p, and reports whether there is any such thing. The
	// window's mutex is held.
	notice(p *pending, shard uint32, position, key []byte, moved bool) bool
	// read brings the contents up to date. It returns what it must read again next time, because a transaction can be
	// acknowledged before its holds end, and therefore without a notice.
	read(ctx context.Context, p pending, r *Refreshed) (held pending, err error)
	reply() func(out proto.Message)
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

func (p *pending) empty() bool { return !p.all && len(p.shards) == 0 && len(p.grains) == 0 }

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
	w.checkExpiry()
	return !w.pending.empty()
}

// noteExpiry must be called with the stored state of each row.
func (w *Window) noteExpiry(state []byte) {
	if at := kind.ExpiryOf(state); at != 0 {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.expires = host.Earlier(w.expires, at)
	}
}

// checkExpiry makes the next refresh read everything if a row may have expired. The mutex must be held.
func (w *Window) checkExpiry() {
	if w.expires != 0 && w.expires <= w.scanner.Time().UnixMilli() {
		w.pending.all, w.expires = true, 0
	}
}

// take begins a refresh, and returns what is pending.
func (w *Window) take() pending {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checkExpiry()
	taken := w.pending
	w.pending = newPending()
	w.refreshing = true
	return taken
}

// Reply returns a function that fills in the present response to the window's request, even after a later refresh. The
// elements of the response must not be modified.
func (w *Window) Reply() func(out proto.Message) { return w.contents.reply() }
