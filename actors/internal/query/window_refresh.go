package query

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// Refreshed describes what [Refresh] has done to a window.
type Refreshed struct {
	// Changed is set if the reply may differ from the previous one.
	Changed bool
	// Isolated is set if the reply is that of a snapshot.
	Isolated bool
	// Bytes estimates the window's memory.
	Bytes int
	// If Err is not nil, the window has no reply until a refresh succeeds.
	Err error
}

// refresh is the part of one window in a call of Refresh.
type refresh struct {
	*Window
	*Refreshed

	// taken is what the window must read now, and again is what it must read next time.
	taken, again pending
}

// Refresh brings some windows of one scanner to the same snapshot, and returns a result for each. The function collect must
// deliver the notices of all commits that have begun. Refresh calls it after taking the snapshot, so any other window
// that was read earlier, and is still not stale, agrees with these.
func Refresh(ctx context.Context, windows []*Window, collect func(context.Context) error) []Refreshed {
	results := make([]Refreshed, len(windows))
	all := make([]*refresh, len(windows))
	for i, w := range windows {
		// The notices must be taken before the replica catches up. Otherwise the read could precede the commit of one.
		all[i] = &refresh{Window: w, Refreshed: &results[i], taken: w.take()}
	}
	var reads []context.Context
	var kinds []string
	var ready []*refresh
	failures := make(map[Subject]error)
	for _, r := range all {
		of := Subject{Kind: r.query.kind.Name(), Indexed: r.query.index.Name != ""}
		if _, tried := failures[of]; !tried {
			caughtUp, err := r.catchUp(ctx)
			failures[of] = err
			if err == nil {
				reads, kinds = append(reads, caughtUp), append(kinds, of.Kind)
			}
		}
		r.Err = failures[of]
		if r.Err == nil {
			ready = append(ready, r)
		}
	}
	var err error
	if ready != nil {
		s := windows[0].scanner
		latest := reads[len(reads)-1]
		if slices.ContainsFunc(ready, (*refresh).totalsShards) {
			latest = demandWhole(latest)
		}
		err = s.isolate(latest, func(reads context.Context) error {
			if isolated(reads) {
				if err := collect(ctx); err != nil {
					return err
				}
			}
			return s.readWindows(reads, ready)
		}, kinds...)
	}
	for _, r := range all {
		r.end(err)
	}
	return results
}

// totalsShards reports whether the window is a total over several shards.
func (r *refresh) totalsShards() bool {
	_, total := r.contents.(*totalContents)
	return total && len(r.query.shards) > 1
}

// readWindows reads what is pending. Its only error is errLongRead.
func (s *Scanner) readWindows(ctx context.Context, all []*refresh) error {
	var stale []*refresh
	for _, r := range all {
		// The snapshot may have further commits, and a window must not show only a part of one. Their notices
		// stay pending, because they may also be from commits after the snapshot.
		r.Isolated = isolated(ctx)
		if r.Isolated {
			r.mu.Lock()
			r.taken.add(r.pending)
			r.mu.Unlock()
		}
		if !r.taken.empty() {
			stale = append(stale, r)
		}
	}
	return s.each(len(stale), func(i int) error { return stale[i].read(ctx) })
}

func (r *refresh) read(ctx context.Context) error {
	r.cost = Cost{Kind: r.query.kind.Name(), Index: r.query.index.Name, Operation: "watch"}
	defer r.scanner.measure(time.Now(), &r.cost)
	var did Refreshed
	r.again, r.Err = r.contents.read(ctx, r.taken, &did)
	r.Changed = r.Changed || did.Changed
	r.bytes = did.Bytes
	r.taken.add(r.again) // in case the reads start again with another snapshot
	if errors.Is(r.Err, errLongRead) {
		return errLongRead
	}
	return nil
}

// end ends the refresh. err is an error that concerns all windows, or nil.
func (r *refresh) end(err error) {
	r.Err = cmp.Or(err, r.Err)
	r.Bytes = r.bytes
	if r.Err != nil {
		r.scanner.memoOf(r.query.kind.Name()).forgetMarkers() // an outdated marker may be the cause
		r.again.all = true
		r.Changed = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pending.add(r.again)
	r.refreshing = false
}
