package grains

import (
	"context"
	"iter"
	"unsafe"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Page holds some changes of a kind, and the cursor that follows them.
type Page[S any] struct {
	// Changes has at most one element for each grain.
	Changes []Change[S]
	Cursor  Cursor
	// CaughtUp is true if the pages so far have had every change that was acknowledged before this page
	// was requested.
	CaughtUp bool
}

// Change is a durable state of a grain.
type Change[S any] struct {
	Key string
	// State is nil if the grain was deleted.
	State *S
	// Version is higher for each later state of the same grain.
	Version uint64
}

// Changes yields the grains of a kind that have changed after the cursor, and then waits for further
// changes. With the empty cursor, it yields all grains first. S is the type of the state, and the kind must
// have [Kind.TrackChanges].
//
// Changes may skip a state of a grain or repeat one, but always yields the latest, and never an earlier
// state after a later one. A copy that stores each page together with its cursor therefore ends up equal
// to the grains. A page is empty if it only reports that the follower has caught up, or renews the cursor,
// which happens once a minute while nothing changes.
//
// The iteration survives restarts and moves, and ends only with an error: the context's, CURSOR_AHEAD
// after a restore, CURSOR_TRIMMED if the follower has not caught up for 7 days, INVALID_FIELD if the node
// has a later version of the state (see [Versioned]), or an error that names a grain that cannot be read.
func Changes[S any](ctx context.Context, to handles.Invoker, kind Name, after Cursor) iter.Seq2[Page[S], error] {
	return func(yield func(Page[S], error) bool) {
		err := followChanges(ctx, to, kind, stateTypeOf[S](), after, func(in *quernv1.KeyServiceChangesResponse, states []unsafe.Pointer) bool {
			page := Page[S]{Changes: make([]Change[S], len(states)), Cursor: Cursor(in.GetCursor()), CaughtUp: in.GetCaughtUp()}
			for i, c := range in.GetChanges() {
				page.Changes[i] = Change[S]{Key: c.GetKey(), State: (*S)(states[i]), Version: c.GetVersion()}
			}
			return yield(page, nil)
		})
		if err != nil {
			yield(Page[S]{}, err)
		}
	}
}

// changesPerPage is large, because every page has to read all shards.
const changesPerPage = 10_000

// followChanges implements Changes. It passes each page and the addresses of its states to a function.
func followChanges(ctx context.Context, to handles.Invoker, of Name, state stateType, after Cursor, each func(*quernv1.KeyServiceChangesResponse, []unsafe.Pointer) bool) error {
	reader, err := stateReaderOf(of, state)
	if err != nil {
		return err
	}
	in := &quernv1.KeyServiceChangesRequest{Kind: string(of), After: string(after), Limit: changesPerPage, Binary: true}
	in.StateVersions = reader.readable(false)
	for page, err := range invoke.FollowChanges(ctx, to, in) {
		if err != nil {
			return err
		}
		states := make([]unsafe.Pointer, len(page.GetChanges()))
		for i, c := range page.GetChanges() {
			if c.GetDeleted() {
				continue
			}
			if states[i], err = reader.decode(c); err != nil {
				return err
			}
		}
		if !each(page, states) {
			return nil
		}
	}
	return nil
}
