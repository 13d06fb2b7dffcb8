package actors

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/fanout"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/shape"
	"github.com/quern-io/quern/storage"
)

const (
	// shapesTimeout limits the delay of a node's start by reading the shapes.
	shapesTimeout = 5 * time.Second
	// maxShapeBytes limits the record of a shape, so that the record cannot get commits refused.
	maxShapeBytes = 1 << 20
	// searchers is the number of shards that Runtime.search scans at a time.
	searchers = 8
)

// CheckTypes returns the ways in which the kinds would misread or lose the data in the store; see
// docs/adr/0049-shapes.md. It must be called before the node serves a shard. If the node then does serve,
// its shapes are recorded. If the recorded shapes cannot be read, CheckTypes only logs a warning. It then
// records nothing, because a recorded shape is never checked again.
func (r *Runtime) CheckTypes(ctx context.Context) (conflicts error) {
	kinds := kind.Shapes(r.cfg.Kinds)
	if !r.gated || len(kinds) == 0 {
		return nil
	}
	history, latest, err := r.readShapes(ctx)
	if err != nil {
		r.log.WarnContext(ctx, "cannot read the recorded types; starting without checking the kinds", slog.Any("err", err))
		return nil
	}
	var records []storage.Record
	for _, k := range slices.DeleteFunc(kinds, history.Has) {
		var failed error
		found := history.Check(k, func(v *shape.Value) bool {
			err := r.searchPlace(ctx, &k, v)
			if err != nil && !errors.Is(err, errFound) {
				failed = fmt.Errorf("%s: cannot tell whether the store has such data, so try again: %w", k.Name, err)
			}
			return err != nil
		})
		conflicts = errors.Join(conflicts, found, failed, r.checkRetired(ctx, history, k))
		if value, err := json.Marshal(k); err == nil && len(value) <= maxShapeBytes {
			records = append(records, storage.Record{Key: record.ShapeKey(max(latest+1, time.Now().UnixMilli()), k.Name), Value: value})
		} else {
			r.log.WarnContext(ctx, "a kind's types are too large to be recorded", slog.String("kind", k.Name))
		}
	}
	if len(records) > 0 {
		r.newShapes.Store(&records)
	}
	return conflicts
}

// checkRetired returns an error if the store has values of a version that the kind has retired.
func (r *Runtime) checkRetired(ctx context.Context, history shape.History, k shape.Kind) error {
	var failed error
	stored := sync.OnceValue(func() (counts map[storedIn]uint64) {
		if counts, failed = r.storedVersions(ctx, k.Name); failed != nil {
			failed = fmt.Errorf("%s: cannot tell whether the store has retired versions, so try again: %w", k.Name, failed)
		}
		return counts
	})
	found := history.CheckRetired(k, func(v *shape.Value) bool {
		for at := range stored() {
			if at.place == v.Place && (at.name == v.Name || at.place == shape.Reply) && at.version <= v.Retired {
				return true
			}
		}
		return false
	})
	return errors.Join(found, failed)
}

// readShapes returns the recorded shapes, and the time of the latest.
func (r *Runtime) readShapes(ctx context.Context) (history shape.History, latest int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, shapesTimeout)
	defer cancel()
	found := make(map[string][]byte) // two nodes may use the same key in different shards
	err = r.search(ctx, []byte{record.TableShape}, func(key, value []byte) bool {
		found[string(key)+string(value)] = bytes.Clone(value)
		latest = max(latest, record.ShapeTime(key))
		return false
	})
	if err != nil {
		return nil, 0, err
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		var k shape.Kind
		if err := json.Unmarshal(found[id], &k); err != nil {
			return nil, 0, err
		}
		if !history.Has(k) {
			history = append(history, k)
		}
	}
	return history, latest, nil
}

// searchPlace returns errFound if the store may have a value in one place of a kind.
func (r *Runtime) searchPlace(ctx context.Context, k *shape.Kind, v *shape.Value) error {
	inTable := func(table byte, matches func(_, value []byte) bool) error {
		return r.search(ctx, record.AppendKindPrefix(nil, table, k.Name), matches)
	}
	switch v.Place {
	case shape.State:
		return inTable(record.TableState, func(_, state []byte) bool { return record.HasState(state) })
	case shape.Collection:
		return inTable(record.TableHeads, func(_, heads []byte) bool { return record.NamesCollection(heads, v.Name) })
	case shape.Reply: // a result does not name its method
		if err := inTable(record.TableDedup, func(_, _ []byte) bool { return true }); err != nil {
			return err
		}
		called := func(_, value []byte) bool { return r.storedCalls(value, r.kindOf(k.Name)) != nil }
		return r.search(ctx, record.AppendKindPrefix(nil, record.TableDedup, handles.KindTransaction), called)
	default:
	}
	isTask := v.Place != shape.Request
	waits := func(_, value []byte) bool {
		msg, err := decodeMessage(0, value)
		switch {
		case err != nil || r.kindOf(msg.GetKind()) != r.kindOf(k.Name) || (msg.GetTask() != nil) != isTask:
			return false
		case msg.isEnvelope():
			return !k.Converts(v) && bytes.Contains(msg.GetRequest(), []byte(v.Name))
		case msg.GetMethod() == fanout.MethodEntry:
			entry := msg.header()
			return entry.GetMethod() == v.Name && (entry.GetVersion() == 0 || !k.Converts(v))
		default:
			return msg.handler() == v.Name
		}
	}
	if err := r.search(ctx, []byte{record.TableOutbox}, waits); err != nil {
		return err
	}
	return r.search(ctx, []byte{record.TableMail}, waits)
}

var errFound = errors.New("actors: a record matches")

// search passes the records of all shards that have a prefix to a function, one at a time. It stops
// with errFound if the function returns true.
func (r *Runtime) search(ctx context.Context, prefix []byte, matches func(key, value []byte) bool) error {
	ctx, err := r.prepareScan(ctx)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var mu sync.Mutex
	visit := func(key, value []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		if matches(key, value) {
			stop(errFound)
		}
		return ctx.Err() == nil
	}
	var all sync.WaitGroup
	for first := range searchers {
		all.Go(func() {
			for shard := first; shard < len(r.shards) && ctx.Err() == nil; shard += searchers {
				if err := r.scanRecords(ctx, uint32(shard), prefix, record.PrefixEnd(prefix), visit); err != nil {
					stop(err)
				}
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}
