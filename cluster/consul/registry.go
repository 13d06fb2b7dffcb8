package consul

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// establishTries limits the tries of Establish, in case the cluster record disappears right
// after being written.
const establishTries = 3

// Establish implements cluster.Registry.
func (a *Authority) Establish(ctx context.Context, want cluster.Record) (cluster.Record, error) {
	const what = "establish the cluster"
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	for range establishTries {
		found, err := a.readRecord(ctx)
		if err != nil {
			return cluster.Record{}, classify(what, needsKeys, err)
		}
		var index uint64
		if found != nil {
			if index = found.ModifyIndex; want.Index == 0 || index != want.Index {
				return a.fit(found, want)
			}
		}
		fresh, err := want.Complete()
		if err != nil {
			return cluster.Record{}, fmt.Errorf("cluster/consul: %s: %w", what, err)
		}
		value, err := encodeRecord(fresh)
		if err != nil {
			return cluster.Record{}, fmt.Errorf("cluster/consul: %s: %w", what, err)
		}
		// A CAS with index zero writes only if the key does not exist. The next iteration reads
		// the record of whichever node won.
		pair := &api.KVPair{Key: a.keys.record(), Value: value, ModifyIndex: index}
		if _, _, err := a.api.KV().CAS(pair, write(ctx)); err != nil {
			return cluster.Record{}, classify(what, needsKeys, err)
		}
	}
	return cluster.Record{}, fmt.Errorf("cluster/consul: %s: %w: the record keeps disappearing after it is written", what, cluster.ErrIndexMoved)
}

func (a *Authority) fit(found *api.KVPair, want cluster.Record) (cluster.Record, error) {
	record, err := decodeRecord(found.Value)
	if err != nil {
		return cluster.Record{}, fmt.Errorf("%w (key %s)", err, found.Key)
	}
	record.Index = found.ModifyIndex
	if err := record.Fit(want); err != nil {
		return cluster.Record{}, fmt.Errorf("cluster/consul: cluster %s: %w", a.cluster, err)
	}
	return record, nil
}

// readRecord reads only the key of the cluster record. If the token may not read that key, Consul
// returns an error, whereas a query that lists keys would just return nothing.
func (a *Authority) readRecord(ctx context.Context) (*api.KVPair, error) {
	pair, meta, err := a.api.KV().Get(a.keys.record(), query(ctx))
	return pair, checkRead(meta, err)
}

// Table implements cluster.Registry.
func (a *Authority) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	const what = "read the table"
	var pairs api.KVPairs
	index, fell, err := a.watch(ctx, w, func(q *api.QueryOptions) (meta *api.QueryMeta, err error) {
		pairs, meta, err = a.api.KV().List(string(a.keys), q)
		return meta, err
	})
	if err != nil {
		return cluster.Table{}, classify(what, needsKeys, err)
	}
	table := cluster.Table{Index: index, IndexReset: fell}
	if err := a.fill(&table, pairs); err != nil {
		return cluster.Table{}, err
	}
	if table.Record != nil {
		return table, nil
	}
	// Either there is no cluster record, or the token may not read the record: old versions of
	// Consul silently omit forbidden keys from a list.
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	if _, err := a.readRecord(ctx); err != nil {
		return cluster.Table{}, classify(what, needsKeys, err)
	}
	return table, nil
}

// TableIndex implements cluster.Registry. It lists the cluster's top-level keys, for which Consul
// reports the index of the whole prefix.
func (a *Authority) TableIndex(ctx context.Context, w cluster.Watch) (uint64, error) {
	index, _, err := a.watch(ctx, w, func(q *api.QueryOptions) (*api.QueryMeta, error) {
		_, meta, err := a.api.KV().Keys(string(a.keys), "/", q)
		return meta, err
	})
	return index, classify("read the table's index", needsKeys, err)
}

// Excerpt implements cluster.Registry. It reads every key as a prefix, because a missing key would
// fail the transaction, whereas a prefix may match nothing.
func (a *Authority) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	const what = "read an excerpt of the table"
	prefixes := []string{a.keys.record(), a.keys.placement(), a.keys.leader(), a.keys.challenge(), a.keys.order(""), a.keys.replica(""), a.keys.candidate("")}
	for _, shard := range shards {
		prefixes = append(prefixes, a.keys.shard(shard))
	}
	ops := make(api.TxnOps, len(prefixes))
	for i, prefix := range prefixes {
		ops[i] = a.op(api.KVTxnOp{Verb: api.KVGetTree, Key: prefix})
	}
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	ok, response, meta, err := a.api.Txn().Txn(ops, query(ctx))
	switch {
	case err != nil:
		return cluster.Table{}, classify(what, needsKeys, err)
	case !ok:
		return cluster.Table{}, refusal(what, response.Errors)
	}
	if err := checkRead(meta, nil); err != nil {
		return cluster.Table{}, classify(what, needsKeys, err)
	}
	var (
		table cluster.Table
		pairs api.KVPairs
	)
	for _, r := range response.Results {
		if r.KV != nil {
			pairs, table.Index = append(pairs, r.KV), max(table.Index, r.KV.ModifyIndex)
		}
	}
	if err := a.fill(&table, pairs); err != nil {
		return cluster.Table{}, err
	}
	return table, nil
}

func (a *Authority) fill(table *cluster.Table, pairs api.KVPairs) error {
	for _, pair := range pairs {
		switch pair.Key {
		case a.keys.record():
			record, err := decodeRecord(pair.Value)
			if err != nil {
				return fmt.Errorf("%w (key %s)", err, pair.Key)
			}
			record.Index = pair.ModifyIndex
			table.Record = &record
		case a.keys.placement():
			table.Placement = cluster.Placement{Value: pair.Value, Index: pair.ModifyIndex}
		case a.keys.leader():
			table.Leader = cluster.Session(pair.Session)
		case a.keys.challenge():
			table.Challenge = cluster.Challenge{Member: decodeChallenge(pair.Value), Index: pair.ModifyIndex}
		default:
			if shard, ok := a.keys.parseShard(pair.Key); ok {
				table.Locks = append(table.Locks, shardLock(shard, pair))
			} else if node, ok := strings.CutPrefix(pair.Key, a.keys.order("")); ok {
				table.AddOrder(node, decodeOrder(pair.Value))
			} else {
				a.fillReplicas(table, pair)
			}
		}
	}
	// Consul lists keys in order, which is also shard order, but Consul does not guarantee this
	// order.
	slices.SortFunc(table.Locks, func(x, y cluster.ShardLock) int { return int(x.Shard) - int(y.Shard) })
	table.SortCandidates()
	return nil
}

func shardLock(shard uint32, pair *api.KVPair) cluster.ShardLock {
	lock := cluster.ShardLock{Shard: shard, Holder: cluster.Session(pair.Session), Index: pair.ModifyIndex}
	value, err := decodeLock(pair.Value)
	if err != nil {
		lock.Damaged = true
		return lock
	}
	lock.Value = value
	return lock
}

// Lead implements cluster.Registry. It uses a transaction, because a transaction's response names
// the key that was written and so can be verified. For a write outside a transaction, the library
// only checks whether the response contains "true".
func (a *Authority) Lead(ctx context.Context, s cluster.Session) (bool, error) {
	const what = "acquire leadership"
	if s == "" {
		return false, noSession(what)
	}
	_, err := a.commit(ctx, what, a.op(api.KVTxnOp{Verb: api.KVLock, Key: a.keys.leader(), Session: string(s)}))
	if errors.Is(err, cluster.ErrIndexMoved) {
		return false, nil // another session holds the lock, or has just lost it
	}
	return err == nil, err
}

// PutRecord implements cluster.Registry.
func (a *Authority) PutRecord(ctx context.Context, s cluster.Session, r cluster.Record) error {
	const what = "write the cluster's record"
	value, err := encodeRecord(r)
	if err != nil {
		return fmt.Errorf("cluster/consul: %s: %w", what, err)
	}
	_, err = a.putAsLeader(ctx, what, s, a.keys.record(), r.Index, value)
	return err
}

// PutOrder implements cluster.Registry.
func (a *Authority) PutOrder(ctx context.Context, node string, o cluster.Order) error {
	value, err := encodeOrder(o)
	return a.set(ctx, "write a node's order", a.keys.order(node), value, err)
}

// PutChallenge implements cluster.Registry.
func (a *Authority) PutChallenge(ctx context.Context, member cluster.Incarnation) (uint64, error) {
	const what = "write the challenge"
	value, err := encodeChallenge(member)
	if err != nil {
		return 0, fmt.Errorf("cluster/consul: %s: %w", what, err)
	}
	key := a.keys.challenge()
	written, err := a.commit(ctx, what, a.op(api.KVTxnOp{Verb: api.KVSet, Key: key, Value: value}))
	if err != nil {
		return 0, err
	}
	return written[key].ModifyIndex, nil
}

// set writes a value, unless the argument err reports that the value could not be encoded. The
// write is a transaction, because transactions accept any key without escaping.
func (a *Authority) set(ctx context.Context, what, key string, value []byte, err error) error {
	if err != nil {
		return fmt.Errorf("cluster/consul: %s: %w", what, err)
	}
	_, err = a.commit(ctx, what, a.op(api.KVTxnOp{Verb: api.KVSet, Key: key, Value: value}))
	return err
}

// PutPlacement implements cluster.Registry. Consul accepts values of up to 512 KiB, and a larger
// value fails with cluster.ErrDenied.
func (a *Authority) PutPlacement(ctx context.Context, s cluster.Session, index uint64, value []byte) (uint64, error) {
	return a.putAsLeader(ctx, "write the placement", s, a.keys.placement(), index, value)
}

// putAsLeader writes a key if s holds the leader's lock and the key still has the given index. It
// returns the key's new index.
func (a *Authority) putAsLeader(ctx context.Context, what string, s cluster.Session, key string, index uint64, value []byte) (uint64, error) {
	if s == "" {
		return 0, noSession(what)
	}
	written, err := a.commit(ctx, what,
		a.op(api.KVTxnOp{Verb: api.KVCheckSession, Key: a.keys.leader(), Session: string(s)}),
		a.op(api.KVTxnOp{Verb: api.KVCAS, Key: key, Index: index, Value: value}))
	if err != nil {
		return 0, err
	}
	return written[key].ModifyIndex, nil
}

// commit runs one transaction, and returns its results by key. A refusal is an error.
func (a *Authority) commit(ctx context.Context, what string, ops ...*api.TxnOp) (map[string]*api.KVPair, error) {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	results, refusals, err := a.txn(ctx, nil, ops)
	if len(refusals) > 0 {
		return nil, refusal(what, refusals)
	}
	return results, classify(what, needsKeys, err)
}

// refusal returns the error for a rejected transaction.
func refusal(what string, refusals api.TxnErrors) error {
	var words []string
	for _, r := range refusals {
		words = append(words, r.What)
	}
	all := strings.Join(words, "; ")
	if slices.ContainsFunc(words, func(w string) bool { _, known := verdictOf(w); return !known }) {
		return classify(what, needsKeys, errors.New(all))
	}
	return fmt.Errorf("cluster/consul: %s: %w: %s", what, cluster.ErrIndexMoved, all)
}

func noSession(what string) error {
	return fmt.Errorf("cluster/consul: %s: %w: no session", what, cluster.ErrSessionLost)
}
