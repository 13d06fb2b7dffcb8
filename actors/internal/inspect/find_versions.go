package inspect

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/values/shape"
)

// checkReadable returns an error unless the caller of a query can read the node's version of the states.
func (ins *Inspector) checkReadable(ctx context.Context, k kind.Indexer, in queryRequest) error {
	version, readable := k.StateVersion(), in.GetStateVersions()
	switch {
	case slices.Contains(readable, version):
		return nil
	case len(readable) == 0 && (version == 1 || !in.GetBinary()): // people and scripts find the version in the reply
		return nil
	case len(readable) == 0:
		return ins.checkUnstated(ctx, k, in.GetKind())
	case version < slices.Max(readable):
		return failure.New(failure.StateTooNew,
			"the caller has version %d of the state of %s, but this node has version %d; retry after the node is upgraded",
			slices.Max(readable), in.GetKind(), version).After(time.Second)
	default:
		return failure.New(failure.InvalidField,
			"this node has version %d of the state of %s, but the caller has version %d; upgrade the caller",
			version, in.GetKind(), slices.Max(readable))
	}
}

// explainTooNew returns err, unless a query has met a later state that its caller could not decode either. No node can
// answer that caller, so the error then has no RetryAfter.
func explainTooNew(err error, k kind.Indexer, in queryRequest) error {
	e, _ := errors.AsType[*failure.Error](err)
	if e == nil || e.Reason != failure.StateTooNew {
		return err
	}
	readsAny := len(in.GetStateVersions()) == 0 && !in.GetBinary()
	if readsAny || slices.ContainsFunc(in.GetStateVersions(), func(version uint32) bool { return version > k.StateVersion() }) {
		return err
	}
	return failure.New(failure.StateTooNew,
		"%s; the calling program needs the new type too, and until then can use only totals and KeysOnly", e.Message)
}

// checkUnstated decides about a program that decodes states without stating their version, as all programs of
// release 0.4.0 do. Such a program keeps working until the kind gets its next version.
func (ins *Inspector) checkUnstated(ctx context.Context, k kind.Indexer, name string) error {
	known := ins.firstVersions[k.Name()]
	version := k.StateVersion()
	if known.Load() == 0 {
		types, err := ins.readTypes(ctx)
		if err != nil {
			return scanError(ctx, err)
		}
		first := firstVersion(types.history, k)
		if known.Swap(first) == 0 && version <= first {
			ins.log.WarnContext(ctx, "a program queries a kind that has upgrades, and does not state which version it reads",
				slog.String("kind", name),
				problem.QueryVersionUnknown.Recent())
		}
	}
	if version <= known.Load() {
		return nil
	}
	return failure.New(failure.InvalidField,
		"this node has version %d of the state of %s, and the caller does not state which version it reads; "+
			"build the caller with this release of Quern, and declare the kind in it "+
			"or give its state type the method QuernVersion; over gRPC, set state_versions", version, name)
}

// firstVersion returns the last version of a kind's state that release 0.4.0 has recorded, or else the first
// version that the store has had.
func firstVersion(history shape.History, k kind.Indexer) (first uint32) {
	for _, recorded := range history {
		if recorded.Name == k.Name() && (first == 0 || !recorded.Detailed) {
			first = max(first, recorded.Current(&shape.Value{Place: shape.State}))
		}
	}
	if first == 0 {
		return k.StateVersion()
	}
	return first
}
