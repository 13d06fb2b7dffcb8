package live

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	scan "github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/failure"
)

// result is what a window has had at one moment. Runs share their windows, so the window may have moved on.
type result struct {
	version  uint64
	fill     func(reply proto.Message)
	isolated bool
	err      error
}

// results has the results of a run's windows, which are all from one moment if the store has snapshots.
type results struct {
	turn chan struct{} // the lock of the other fields
	of   map[*source]result
	// shown has the sources whose results the handler has.
	shown map[*source]bool
}

func newResults(of map[*source]result) results {
	return results{turn: make(chan struct{}, 1), of: of, shown: make(map[*source]bool)}
}

// resultOf returns the result of a window for the handler. If the run has none yet, all its results move to a later
// moment. If that changes one which the handler has, the handler must run again.
func (a *attempt) resultOf(s *source) result {
	all := &a.results
	select {
	case all.turn <- struct{}{}:
		defer func() { <-all.turn }()
	case <-a.ctx.Done():
		return result{err: a.ctx.Err()}
	}
	if _, ok := all.of[s]; !ok {
		group := []*source{s}
		for other, has := range all.of {
			if has.isolated && has.err == nil {
				group = append(group, other)
			}
		}
		later := a.qs.readWindows(a.ctx, group, a.since)
		if later[s].err != nil {
			return later[s]
		}
		for other, has := range later {
			if all.shown[other] && has.version != all.of[other].version {
				return result{err: a.moment.Restart()}
			}
		}
		maps.Copy(all.of, later)
	}
	all.shown[s] = true
	return all.of[s]
}

// readWindows returns results that agree with each other, and reflect the notices that were delivered before a reading
// of qs.clock. It sorts the sources.
func (qs *Queries) readWindows(ctx context.Context, sources []*source, since uint64) map[*source]result {
	slices.SortFunc(sources, func(a, b *source) int { return cmp.Compare(a.number, b.number) })
	found := make(map[*source]result, len(sources))
	for _, s := range sources {
		select {
		case s.reading <- struct{}{}:
			defer func() { <-s.reading }()
		case <-ctx.Done():
			for _, s := range sources {
				found[s] = result{err: ctx.Err()}
			}
			return found
		}
	}
	errs := make([]error, len(sources))
	if !agree(sources, since) {
		errs = qs.refresh(ctx, sources)
	}
	for i, s := range sources {
		found[s] = result{version: s.version.Load(), fill: s.window.Reply(), isolated: s.isolated, err: errs[i]}
	}
	return found
}

// agree reports whether some locked windows need no refresh. That is so if none is stale. It is also so if the stale ones
// have had a recent refresh together, and no window may be ahead of that.
func agree(sources []*source, since uint64) bool {
	var latest uint64
	for _, s := range sources {
		latest = max(latest, s.began)
	}
	var stale, ahead bool
	for _, s := range sources {
		behind := s.isolated && s.began != latest
		ahead = ahead || (behind && s.ended > latest)
		if s.window.Stale() {
			stale = true
			if behind || s.began < since {
				return false
			}
		}
	}
	return !stale || !ahead
}

// refresh refreshes some locked windows, and returns the error of each.
func (qs *Queries) refresh(ctx context.Context, sources []*source) []error {
	windows := make([]*scan.Window, len(sources))
	for i, s := range sources {
		windows[i] = s.window
	}
	began := qs.clock.Add(1)
	refreshed := scan.Refresh(ctx, windows, qs.collect)
	ended := qs.clock.Add(1)
	errs := make([]error, len(sources))
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for i, s := range sources {
		did := refreshed[i]
		if did.Changed {
			s.version.Add(1)
		}
		qs.resize(s, did.Bytes)
		s.began, s.ended = began, ended
		s.isolated = did.Isolated
		if did.Err == nil {
			continue
		}
		s.began = 0
		errs[i] = did.Err
		if _, described := errors.AsType[*failure.Error](did.Err); !described {
			errs[i] = host.Unreadable(did.Err)
		}
	}
	return errs
}
