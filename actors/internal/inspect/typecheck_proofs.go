package inspect

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/values/shape"
	"github.com/quern-io/quern/storage"
)

// A search that finds nothing reads its whole source, before the node is ready. So it leaves out the records that
// the proofs of the shards rule out.

// narrowed maps shards to the only ranges in which a search can find anything. Other shards must be read whole.
type narrowed map[uint32][]record.Range

// readProofs returns the proofs with a key that still hold, by shard. It leaves the errors of the store to the search.
func readProofs[T any](ctx context.Context, ins *Inspector, key []byte) map[uint32]T {
	stored := make([]proof.Stored[T], ins.shards)
	err := ins.searchShards(ctx, func(ctx context.Context, shard uint32) error {
		value, err := ins.readRecord(ctx, shard, key)
		stored[shard] = proof.Decode[T](value)
		return err
	})
	var claimed []storage.ShardEpoch
	for shard := range ins.shards {
		if epoch := stored[shard].Epoch; epoch != 0 {
			claimed = append(claimed, storage.ShardEpoch{Shard: shard, Epoch: epoch})
		}
	}
	if err != nil || len(claimed) == 0 {
		return nil
	}
	proofs := make(map[uint32]T)
	for _, shard := range ins.stillIn(ctx, claimed) {
		proofs[shard] = stored[shard].Proof
	}
	return proofs
}

// stillIn returns the shards that are known to have the given epochs.
func (ins *Inspector) stillIn(ctx context.Context, epochs []storage.ShardEpoch) (shards []uint32) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	if shared, ok := ins.store.(storage.Witness); ok { // a raise would lock out the commits of other nodes
		for i, verdict := range shared.Confirm(ctx, epochs) {
			if verdict.Status == storage.Done {
				shards = append(shards, epochs[i].Shard)
			}
		}
		return shards
	}
	requests := make([]storage.Raise, len(epochs))
	for i, e := range epochs {
		requests[i].Shard = e.Shard // the store refuses epoch 0, and reports the shard's epoch
	}
	rows, err := ins.store.Raise(ctx, requests)
	for i, row := range rows {
		if err == nil && row.Err == nil && row.Epoch == epochs[i].Epoch {
			shards = append(shards, epochs[i].Shard)
		}
	}
	return shards
}

// withoutMigrated rules out the shards in which a migration has left no retired values in a place.
func (ins *Inspector) withoutMigrated(ctx context.Context, name string, place *shape.Value) narrowed {
	only := make(narrowed)
	for shard, p := range readProofs[proof.Kind](ctx, ins, record.KindProofKey(name)) {
		if p.Oldest[proof.Place(place)] > place.Retired {
			only[shard] = nil
		}
	}
	return only
}

// inboxesWith rules out the inboxes of the kinds that have had no message with a matching value of the named kind.
func (ins *Inspector) inboxesWith(ctx context.Context, name string, matches func(*storedValue) bool) narrowed {
	rd := &valueReader{from: ins, kind: name}
	only := make(narrowed)
	for shard, p := range readProofs[proof.Mail](ctx, ins, record.MailProofKey()) {
		var kinds []string
		var ranges []record.Range
		for _, class := range p.Classes {
			possible := class.Fed || (rd.is(class.Kind) && slices.ContainsFunc(valuesOf(class), matches))
			if possible && !slices.Contains(kinds, class.Inbox) {
				kinds = append(kinds, class.Inbox)
				prefix := record.AppendKindPrefix(nil, record.TableMail, class.Inbox)
				ranges = append(ranges, record.Range{From: prefix, To: record.PrefixEnd(prefix)})
			}
		}
		if p.Unread != nil {
			ranges = append(ranges, record.Range{From: p.Unread, To: []byte{record.TableMail + 1}})
		}
		only[shard] = ranges
	}
	return only
}

// valuesOf returns the values that valueReader.readMessage can find in a class of messages, without their records.
func valuesOf(class proof.Class) []*storedValue {
	in := func(place shape.Place, version uint32) *storedValue {
		return &storedValue{Place: place, Name: class.Handler, version: version}
	}
	switch {
	case class.Reply == 0:
		return []*storedValue{in(shape.Request, class.Request)}
	case class.Ended:
		return []*storedValue{in(shape.Task, class.Request), in(shape.Result, class.Reply)}
	default:
		return []*storedValue{in(shape.Task, class.Request)}
	}
}
