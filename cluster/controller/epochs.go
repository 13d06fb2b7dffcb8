package controller

import (
	"sync"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

// epochTable holds the highest epochs that this node has seen for each shard, along with the
// incarnations that wrote those epochs. The table is safe for concurrent use.
type epochTable struct {
	mu     sync.Mutex
	shards []shardEpochs
}

// shardEpochs holds a shard's highest epoch and the incarnation that wrote that epoch, and also
// the highest epoch that any other incarnation wrote.
type shardEpochs struct {
	highest      uint64
	writer       cluster.Incarnation
	highestOther uint64
}

// note records an epoch. It ignores epochs above lease.MaxEpoch, because every later epoch would
// have to be higher still.
func (e *shardEpochs) note(epoch uint64, by cluster.Incarnation) {
	switch {
	case epoch > lease.MaxEpoch:
	case epoch == e.highest && e.writer == (cluster.Incarnation{}):
		e.writer = by // a peer reported this epoch earlier, but did not name the incarnation that wrote it
	case by == e.writer:
		e.highest = max(e.highest, epoch)
	case epoch > e.highest:
		e.highestOther = e.highest
		e.highest = epoch
		e.writer = by
	default:
		e.highestOther = max(e.highestOther, epoch)
	}
}

// highestBut returns the highest epoch that was not written by the given incarnation.
func (e *shardEpochs) highestBut(who cluster.Incarnation) uint64 {
	if e.writer == who {
		return e.highestOther
	}
	return e.highest
}

func (k *epochTable) resize(shards uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.shards = make([]shardEpochs, shards)
}

func (k *epochTable) note(shard uint32, epoch uint64, by cluster.Incarnation) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if int(shard) < len(k.shards) {
		k.shards[shard].note(epoch, by)
	}
}

func (k *epochTable) noteLocks(locks []cluster.ShardLock) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i := range locks {
		if int(locks[i].Shard) < len(k.shards) {
			k.shards[locks[i].Shard].note(locks[i].Value.Epoch, locks[i].Value.Owner)
		}
	}
}

// highestBut returns, for each of the given shards, the highest epoch that was not written by the
// given incarnation. The result is 0 for unknown shards.
func (k *epochTable) highestBut(who cluster.Incarnation, shards []uint32) []uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	highest := make([]uint64, len(shards))
	for i, shard := range shards {
		if int(shard) < len(k.shards) {
			highest[i] = k.shards[shard].highestBut(who)
		}
	}
	return highest
}

// highest returns the highest epoch of any shard.
func (k *epochTable) highest() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	highest := uint64(0)
	for i := range k.shards {
		highest = max(highest, k.shards[i].highest)
	}
	return highest
}
