package actors

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/storage"
)

// shardHost shows an activation to the parts in other packages. A part that needs more than host.Shard
// gets a type that embeds shardHost.
type shardHost struct{ *activation }

var _ host.Shard = shardHost{}

func (h shardHost) ID() uint32              { return h.owner.id }
func (h shardHost) Now() int64              { return h.owner.now() }
func (h shardHost) Next() uint64            { return h.owner.numbers.next() }
func (h shardHost) Epoch() uint64           { return h.owner.ownership.epoch() }
func (h shardHost) Serving() bool           { return h.owner.ownership.is(serving) }
func (h shardHost) Stopping() bool          { return h.owner.ownership.stopping() }
func (h shardHost) ForceCommit()            { h.gate.force() }
func (h shardHost) Post(event func())       { h.post(event) }
func (h shardHost) Ended() bool             { return h.owner.published.Load() != h.activation }
func (h shardHost) Log() *slog.Logger       { return h.owner.rt.log }
func (h shardHost) Records() storage.Reader { return h.owner.rt.store }

func (h shardHost) Go(work func(context.Context)) {
	life := &h.owner.rt.life
	life.background.Go(func() { work(life.ctx) })
}

func (h shardHost) Read(read func(context.Context) func()) { h.readStore(read) }

func (h shardHost) ReadFailed(message string, err error) { h.owner.logFailedRead(message, err) }
