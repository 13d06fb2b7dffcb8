package actors

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Lists, exports and comparisons read the records of all shards without running turns; see package
// scan. With a durable store, every node can read all records. In a cluster that keeps its states
// in memory, only a shard's owner has the shard's records, so the code in this file fetches the
// records from the owner.

// scattered reports whether the records of a shard can be read only on the node that owns it.
func (r *Runtime) scattered() bool { return !r.gated && r.cfg.ReadAtOwner != nil }

const (
	// ownedBytes limits the size of an owner's response, but a response may exceed the limit by one
	// record. ownedKeys limits the number of keys in a request.
	ownedBytes = 1 << 20
	ownedKeys  = 512
	// firstOwned is the number of records in a scan's first request. Most scans need only a few
	// records.
	firstOwned = 64
	// ownerRetryInterval is the interval between retries while a shard is changing owners.
	ownerRetryInterval = 20 * time.Millisecond
	// ownerCommitTimeout is how long an owner waits for a commit. The timeout is needed because
	// the commit never happens if the owner loses the shard.
	ownerCommitTimeout = time.Second
)

// atOwners is a storage.Surveyor that reads each shard from its owner.
type atOwners struct{ r *Runtime }

func (a atOwners) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	for i := 0; i < len(keys); {
		out, err := a.ask(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, Keys: keys[i:min(len(keys), i+ownedKeys)]})
		if err != nil {
			return err
		}
		for _, record := range out.GetRecords() {
			if !record.GetDeleted() {
				found(i, record.GetValue())
			}
			i++
		}
	}
	return nil
}

func (a atOwners) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return a.scan(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, From: from, To: to}, yield)
}

func (a atOwners) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return a.scan(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, From: from, To: to, Backward: true}, yield)
}

func (a atOwners) scan(ctx context.Context, in *quernv1.PeerServiceReadRequest, yield func(key, value []byte) bool) error {
	for in.Limit = firstOwned; ; in.Limit = min(4*in.GetLimit(), ownedBytes) {
		out, err := a.ask(ctx, in)
		if err != nil {
			return err
		}
		var last []byte
		for _, record := range out.GetRecords() {
			if last = record.GetKey(); !yield(last, record.GetValue()) {
				return nil
			}
		}
		switch {
		case !out.GetMore():
			return nil
		case in.GetBackward():
			in.To = last
		default:
			in.From = append(bytes.Clone(last), 0)
		}
	}
}

// ask sends a request to the shard's owner. If the shard is moving, ask retries for up to
// readTimeout.
func (a atOwners) ask(ctx context.Context, in *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	retry := time.NewTicker(ownerRetryInterval)
	defer retry.Stop()
	for {
		read := a.r.cfg.ReadAtOwner
		if a.r.Serving(in.GetShard()) {
			read = a.r.ReadOwned
		}
		out, err := read(ctx, in)
		if e, ok := errors.AsType[*failure.Error](err); !ok || !e.Retryable() {
			return out, err
		}
		select {
		case <-retry.C:
		case <-ctx.Done():
			return nil, unreadable(err)
		case <-a.r.life.ctx.Done():
			return nil, errStopping
		}
	}
}

// ReadOwned returns records of a shard, including every write that the shard has acknowledged. It
// fails with MOVING unless this node served the shard throughout the read, and with UNKNOWN_METHOD
// if the caller can read the store directly.
func (r *Runtime) ReadOwned(ctx context.Context, in *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error) {
	if !r.scattered() {
		return nil, failure.New(failure.UnknownMethod, "the nodes of this cluster share a store, so records must be read from it directly")
	}
	if err := r.checkShard(in.GetShard()); err != nil {
		return nil, err
	}
	terms := r.servedTerms(in)
	moving := failure.New(failure.Moving, "shard %d is changing owners", in.GetShard())
	first := r.shards[in.GetShard()]
	commitCtx, cancel := context.WithTimeout(ctx, ownerCommitTimeout)
	defer cancel()
	if terms[first] == nil || r.commitShards(commitCtx, slices.Collect(maps.Keys(terms))...) != nil {
		return nil, moving
	}
	room := ownedBytes
	out, err := r.readStored(ctx, in, &room)
	if err == nil && !truncated(in, out) {
		out.Others, err = r.readOthers(ctx, in.GetOthers(), terms, room)
	}
	now := r.cfg.Clock()
	for s, term := range terms {
		if s.servedTerm(now) != term {
			return nil, moving
		}
	}
	return out, err
}

// servedTerms returns the lease terms of those shards of a request that this node serves.
func (r *Runtime) servedTerms(in *quernv1.PeerServiceReadRequest) map[*shard]*leaseTerm {
	terms, now := make(map[*shard]*leaseTerm), r.cfg.Clock()
	for _, read := range append([]*quernv1.PeerServiceReadRequest{in}, in.GetOthers()...) {
		if r.checkShard(read.GetShard()) != nil {
			continue
		}
		s := r.shards[read.GetShard()]
		if term := s.servedTerm(now); term != nil {
			terms[s] = term
		}
	}
	return terms
}

// servedTerm returns the lease term under which the shard is serving at the given reading of the clock, or nil.
func (s *shard) servedTerm(now time.Duration) *leaseTerm {
	term := s.ownership.grantedTerm()
	if term == nil || !s.ownership.isReady() || int64(now) >= term.until.Load() {
		return nil
	}
	return term
}

// readOthers runs the reads of the given shards, until their records have used up the room.
func (r *Runtime) readOthers(ctx context.Context, reads []*quernv1.PeerServiceReadRequest, served map[*shard]*leaseTerm, room int) (map[uint32]*quernv1.PeerServiceReadResponse, error) {
	all := make(map[uint32]*quernv1.PeerServiceReadResponse)
	for i, in := range reads {
		if r.checkShard(in.GetShard()) != nil || served[r.shards[in.GetShard()]] == nil {
			continue
		}
		out, err := r.readStored(ctx, in, &room)
		if err != nil {
			return nil, err
		}
		if truncated(in, out) {
			break
		}
		all[uint32(i)] = out
	}
	return all, nil
}

// readStored reads the requested records from this node's store for as long as there is room, from which it
// subtracts their size.
func (r *Runtime) readStored(ctx context.Context, in *quernv1.PeerServiceReadRequest, room *int) (*quernv1.PeerServiceReadResponse, error) {
	out := new(quernv1.PeerServiceReadResponse)
	if len(in.GetKeys()) == 0 {
		scan := r.store.Scan
		if in.GetBackward() {
			scan = r.store.ScanBackward
		}
		err := scan(ctx, in.GetShard(), in.GetFrom(), in.GetTo(), func(key, value []byte) bool {
			if out.More = *room <= 0 || len(out.GetRecords()) >= max(1, int(in.GetLimit())); out.GetMore() {
				return false
			}
			out.Records = append(out.Records, &quernv1.CopiedRecord{Key: bytes.Clone(key), Value: bytes.Clone(value)})
			*room -= len(key) + len(value)
			return true
		})
		return out, err
	}
	for key := range slices.Chunk(in.GetKeys(), 1) {
		if out.More = *room <= 0; out.GetMore() {
			break
		}
		record := &quernv1.CopiedRecord{Deleted: true}
		err := r.store.Read(ctx, in.GetShard(), key, func(_ int, value []byte) { record.Value, record.Deleted = bytes.Clone(value), false })
		if err != nil {
			return nil, err
		}
		out.Records = append(out.Records, record)
		*room -= len(record.GetValue())
	}
	return out, nil
}

// commitShards waits until every write that the shards have acknowledged so far is in the store.
func (r *Runtime) commitShards(ctx context.Context, shards ...*shard) error {
	committed := make(chan struct{}, len(shards))
	for _, s := range shards {
		s.box.post(func() { s.gate.awaitCommit(committed) })
	}
	for range shards {
		r.lanes.Hurry()
		select {
		case <-committed:
		case <-ctx.Done():
			return ctx.Err()
		case <-r.life.ctx.Done():
			return errStopping
		}
	}
	return nil
}
