package consul

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

const (
	// maxOps is the maximum number of operations in one Consul transaction.
	maxOps = 64
	// checksAtOnce limits the concurrent transactions of one CheckHeld call. The transactions run
	// concurrently so that a slow transaction does not delay the others.
	checksAtOnce = 4
)

// op returns an operation for a transaction.
func (a *Authority) op(op api.KVTxnOp) *api.TxnOp {
	op.Namespace, op.Partition = a.scope.namespace, a.scope.partition
	return &api.TxnOp{KV: &op}
}

// txn runs one transaction. It returns either the keys that were written or read, or the reasons
// why operations were rejected, in which case nothing was written. If txn returns an error, the
// outcome is unknown.
func (a *Authority) txn(ctx context.Context, q *api.QueryOptions, ops api.TxnOps) (map[string]*api.KVPair, api.TxnErrors, error) {
	ok, response, _, err := a.api.Txn().Txn(ops, q.WithContext(ctx))
	if err != nil {
		return nil, nil, err
	}
	if !ok {
		if len(response.Errors) == 0 {
			return nil, nil, errors.New("transaction rejected without a reason")
		}
		return nil, response.Errors, nil
	}
	found := make(map[string]*api.KVPair, len(ops))
	for _, r := range response.Results {
		if r.KV != nil {
			found[r.KV.Key] = r.KV // if a key has two operations, the later result wins
		}
	}
	for _, op := range ops {
		// Every operation that this package uses returns its key, unless the token may not read
		// the key. A missing key therefore does not mean a rejection: the writes have been
		// applied.
		if found[op.KV.Key] == nil {
			return nil, nil, errors.New("transaction response is missing the key " + op.KV.Key)
		}
	}
	return found, nil, nil
}

// Create implements cluster.Locks.
func (a *Authority) Create(ctx context.Context, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return a.write(ctx, "create locks", locks, func(key string, _ cluster.LockWrite, value []byte) api.TxnOps {
		return api.TxnOps{a.op(api.KVTxnOp{Verb: api.KVCAS, Key: key, Value: value})}
	})
}

// Acquire implements cluster.Locks.
func (a *Authority) Acquire(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return a.writeUnchanged(ctx, "acquire locks", api.KVLock, s, locks)
}

// Release implements cluster.Locks.
func (a *Authority) Release(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return a.writeUnchanged(ctx, "release locks", api.KVUnlock, s, locks)
}

// writeUnchanged writes locks that have not changed since they were read.
func (a *Authority) writeUnchanged(ctx context.Context, what string, verb api.KVOp, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	if s == "" {
		results := newResults(locks)
		setResults(results, cluster.Refused)
		return results, noSession(what)
	}
	return a.write(ctx, what, locks, func(key string, l cluster.LockWrite, value []byte) api.TxnOps {
		return api.TxnOps{
			a.op(api.KVTxnOp{Verb: api.KVCheckIndex, Key: key, Index: l.Index}),
			a.op(api.KVTxnOp{Verb: verb, Key: key, Session: string(s), Value: value}),
		}
	})
}

// makeOps returns the operations for one lock. It returns the same number of operations for every
// lock.
type makeOps func(key string, l cluster.LockWrite, value []byte) api.TxnOps

// write writes the locks in a sequence of transactions. If one transaction fails as a whole, the
// remaining transactions are not sent.
func (a *Authority) write(ctx context.Context, what string, locks []cluster.LockWrite, w makeOps) ([]cluster.Result, error) {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	results := newResults(locks)
	units := make([]lockOps, len(locks))
	for i, l := range locks {
		value, err := encodeLock(l.Value)
		if err != nil {
			setResults(results, cluster.Refused)
			return results, fmt.Errorf("cluster/consul: %s: %w", what, err)
		}
		key := a.keys.shard(l.Shard)
		units[i] = lockOps{key: key, ops: w(key, l, value), result: &results[i]}
	}
	for len(units) > 0 {
		n := min(len(units), maxOps/len(units[0].ops))
		if err := a.writeBatch(ctx, units[:n]); err != nil {
			err = classify(what, needsKeys, err)
			verdict := cluster.Unknown
			if refused(err) {
				verdict = cluster.Refused
			}
			setVerdicts(units[:n], verdict)
			setVerdicts(units[n:], cluster.Refused) // these locks were never sent
			return results, err
		}
		units = units[n:]
	}
	return results, nil
}

// lockOps holds the transaction operations for one lock.
type lockOps struct {
	key    string
	ops    api.TxnOps
	result *cluster.Result
}

// setVerdicts assigns v to the locks that have no verdict yet.
func setVerdicts(units []lockOps, v cluster.Verdict) {
	for _, u := range units {
		if u.result.Verdict == cluster.Unknown {
			u.result.Verdict = v
		}
	}
}

// writeBatch writes locks in one transaction. If some locks are rejected, writeBatch retries
// without those locks.
func (a *Authority) writeBatch(ctx context.Context, units []lockOps) error {
	pending := slices.Clone(units)
	for len(pending) > 0 {
		began := time.Now()
		found, refusals, err := a.txn(ctx, nil, opsOf(pending))
		a.noteWrite(ctx, began, err)
		if err != nil {
			return err
		}
		if len(refusals) == 0 {
			for _, u := range pending {
				u.result.Verdict, u.result.Index = cluster.Done, found[u.key].ModifyIndex
			}
			return nil
		}
		if err := setRefused(pending, refusals); err != nil {
			return err
		}
		pending = slices.DeleteFunc(pending, func(u lockOps) bool { return u.result.Verdict != cluster.Unknown })
	}
	return nil
}

func opsOf(units []lockOps) api.TxnOps {
	var ops api.TxnOps
	for _, u := range units {
		ops = append(ops, u.ops...)
	}
	return ops
}

// setRefused assigns a verdict to each rejected lock. The transaction must have rejected at least
// one lock. If a lock was rejected for two reasons, the more specific reason determines the
// verdict. setRefused returns an error if a reason does not concern a single lock.
func setRefused(units []lockOps, refusals api.TxnErrors) error {
	verdicts := make([]cluster.Verdict, len(units))
	each := len(units[0].ops)
	for _, r := range refusals {
		v, known := verdictOf(r.What)
		if !known || r.OpIndex < 0 || r.OpIndex/each >= len(units) {
			return errors.New(r.What)
		}
		verdicts[r.OpIndex/each] = max(verdicts[r.OpIndex/each], v)
	}
	for i, v := range verdicts {
		units[i].result.Verdict = v
	}
	return nil
}

// CheckHeld implements cluster.Locks.
func (a *Authority) CheckHeld(ctx context.Context, s cluster.Session, shards []uint32) ([]cluster.Result, error) {
	const what = "check held locks"
	results := make([]cluster.Result, len(shards))
	units := make([]lockOps, len(shards))
	for i, shard := range shards {
		key := a.keys.shard(shard)
		results[i].Shard = shard
		units[i] = lockOps{key: key, result: &results[i], ops: api.TxnOps{
			a.op(api.KVTxnOp{Verb: api.KVCheckSession, Key: key, Session: string(s)}),
		}}
	}
	if s == "" {
		// With an empty session, Consul's check would succeed for a free lock.
		setResults(results, cluster.Refused)
		return results, noSession(what)
	}
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	err := classify(what, needsKeys, a.checkAll(ctx, units))
	if refused(err) {
		setVerdicts(units, cluster.Refused)
	}
	return results, err
}

// checkAll checks all locks. If any transactions fail, it returns one of their errors.
func (a *Authority) checkAll(ctx context.Context, units []lockOps) error {
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		first error
		slots = make(chan struct{}, checksAtOnce)
	)
	for chunk := range slices.Chunk(units, maxOps) {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if err := a.checkBatch(ctx, chunk); err != nil {
				mu.Lock()
				defer mu.Unlock()
				first = err
			}
		})
	}
	wg.Wait()
	return first
}

func (a *Authority) checkBatch(ctx context.Context, units []lockOps) error {
	_, refusals, err := a.txn(ctx, query(ctx), opsOf(units))
	if err != nil {
		return err
	}
	if len(refusals) > 0 {
		if err := setRefused(units, refusals); err != nil {
			return err
		}
	}
	// Consul evaluated all operations atomically, so the remaining locks are held.
	setVerdicts(units, cluster.Done)
	return nil
}

func newResults(locks []cluster.LockWrite) []cluster.Result {
	results := make([]cluster.Result, len(locks))
	for i, l := range locks {
		results[i].Shard = l.Shard
	}
	return results
}

func setResults(results []cluster.Result, v cluster.Verdict) {
	for i := range results {
		results[i].Verdict = v
	}
}
