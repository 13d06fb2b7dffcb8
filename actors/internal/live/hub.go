package live

import (
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The limits of a poll.
const (
	// MaxRequestBytes limits the request of a read, because the node keeps the request for as long
	// as the poll waits.
	MaxRequestBytes = 16 << 10
	maxDigestBytes  = 16
	maxWait         = 30 * time.Second
)

// Config configures a Hub.
type Config struct {
	Shards int
	// Limit is the number of polls at which the hub refuses new watchers and followers. A client that
	// already has a reply is admitted up to twice the limit, so that new clients cannot take its place
	// between two of its polls. Each poll is weighted by op.PollWeight.
	Limit int
	// Submit starts a read in a shard. It may be called from a turn of that shard, and must not
	// block.
	Submit func(shard uint32, r *Read)
	// Unpaced turns off the budgets of topics, for tests that simulate time.
	Unpaced bool
}

// Hub holds the polls of all shards of a node. Its methods may be called concurrently.
type Hub struct {
	cfg      Config
	tables   []Table
	queries  *Queries // may be nil
	full     *failure.Error
	replying sync.WaitGroup // the goroutines that pass replies to polls

	waiting, weight         atomic.Int64 // the number of polls, and the sum of their weights
	reads, replies, refused atomic.Uint64
}

// New returns a hub without polls.
func New(cfg Config) *Hub {
	h := &Hub{cfg: cfg, tables: make([]Table, cfg.Shards)}
	h.full = failure.New(failure.TooManyFollowers, "too many followers and watchers on this node: limit %d", cfg.Limit).After(time.Second)
	for i := range h.tables {
		tb := &h.tables[i]
		tb.hub, tb.shard = h, uint32(i)
		tb.version = rand.Uint64() >> 1
		tb.ready.init(nil)
	}
	return h
}

// Table returns the table of a shard.
func (h *Hub) Table(shard uint32) *Table { return &h.tables[shard] }

// admit counts a new poll with the given weight, or returns the reason for refusing it.
func (h *Hub) admit(in *quernv1.GrainServicePollRequest, weight int32) error {
	limit := int64(h.cfg.Limit)
	method := in.GetMethod()
	switch {
	case len(method) > MaxRequestBytes:
		return failure.New(failure.UnknownMethod, "the method's name is too long: %d bytes, limit %d", len(method), MaxRequestBytes)
	case strings.HasPrefix(method, "$") && method != invoke.GrainState && method != invoke.GrainFollow:
		return failure.New(failure.UnknownMethod, "cannot watch %.200s: the only built-in method that can be watched is %s", method, invoke.GrainState)
	case len(in.GetRequest()) > MaxRequestBytes:
		return failure.New(failure.Limit, "the request of a watch is too large: %d bytes, limit %d; sizes count the encoded form", len(in.GetRequest()), MaxRequestBytes)
	case len(in.GetDigest()) > maxDigestBytes:
		return failure.New(failure.InvalidField, "the digest of a poll is too long: %d bytes, limit %d", len(in.GetDigest()), maxDigestBytes)
	case len(in.GetDigest()) > 0:
		limit += min(limit, 1<<40)
	}
	if h.weight.Add(int64(weight)) > limit {
		h.weight.Add(-int64(weight))
		h.refused.Add(1)
		return h.full
	}
	h.waiting.Add(1)
	return nil
}

// Close fails all polls with err, including those that arrive later. It may be called more than
// once.
func (h *Hub) Close(err error) {
	for i := range h.tables {
		h.tables[i].close(err)
	}
	if h.queries != nil {
		h.queries.close()
	}
}

// Wait waits for the goroutines of a hub that has been closed.
func (h *Hub) Wait() {
	h.replying.Wait()
	if h.queries != nil {
		h.queries.goroutines.Wait()
		h.queries.crowdedRuns.Flush()
	}
}

// Stats holds the figures of a Hub.
type Stats struct {
	// Waiting is the number of polls that have not been answered.
	Waiting int64
	// Reads counts the reads that were started, Replies the polls that got a new reply, and Refused
	// the polls that exceeded Config.Limit.
	Reads, Replies, Refused uint64
}

// Stats returns the hub's current figures.
func (h *Hub) Stats() Stats {
	return Stats{h.waiting.Load(), h.reads.Load(), h.replies.Load(), h.refused.Load()}
}
