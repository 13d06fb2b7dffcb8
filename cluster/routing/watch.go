package routing

import (
	"context"
	"errors"
	"io"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
)

// watchSilence is how long a watch waits for an event or a heartbeat from the owner.
const watchSilence = 5 * invoke.WatchHeartbeat / 2

var watchDesc = grpc.StreamDesc{StreamName: "Watch", ServerStreams: true}

// forwardedWatch is a watch that has been forwarded to another node.
type forwardedWatch struct {
	shard uint32
	epoch uint64 // the shard's epoch in the table when the watch started
	end   context.CancelCauseFunc
}

// Watch watches a key until its owner ends the watch or the shard moves. The caller must then
// start a new watch.
func (r *Router) Watch(ctx context.Context, w *handles.Watch) error {
	if err := keyspace.Check(w.Key); err != nil {
		return err
	}
	shard := keyspace.Shard(w.Key, r.shards)
	if r.Serving(shard) {
		return r.explain(shard, r.local.Watch(ctx, w))
	}
	to := r.table.at(shard)
	switch {
	case to.peer == nil:
		return r.noOwner(shard)
	case w.Hops >= MaxHops:
		return r.notOwner(shard)
	}
	return r.forwardWatch(ctx, w, shard, to)
}

// forwardWatch forwards a watch to the shard's owner.
func (r *Router) forwardWatch(ctx context.Context, w *handles.Watch, shard uint32, to *route) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p := &forwardedWatch{shard: shard, epoch: to.owner.Epoch, end: cancel}
	if !r.addWatch(p) {
		return r.stopping()
	}
	defer r.removeWatch(p)
	conn, done, err := r.conn(to.owner.Addr, true)
	if err != nil {
		return r.stopping()
	}
	defer done()
	w.Origin = handles.Origin{Shard: shard}
	err = r.readWatch(metadata.AppendToOutgoingContext(ctx, wire.HeaderHops, strconv.FormatUint(uint64(w.Hops)+1, 10)),
		peerKey{to.owner.Node, to.owner.Addr}, conn, w, cancel)
	if callback, ok := errors.AsType[callbackError](err); ok {
		return callback.error
	}
	if ctx.Err() != nil {
		return invoke.WatchEnded(ctx)
	}
	err = callFailure(to.owner.Addr, err)
	if e, ok := errors.AsType[*failure.Error](err); ok {
		r.learn(e.Owner)
	}
	return err
}

// callbackError wraps an error returned by the watch's Each callback.
type callbackError struct{ error }

// readWatch receives the owner's events and passes them to w.Each.
func (r *Router) readWatch(ctx context.Context, owner peerKey, conn *grpc.ClientConn, w *handles.Watch, end context.CancelCauseFunc) error {
	silence := time.AfterFunc(watchSilence, func() {
		end(failure.New(failure.Unreachable, "no event or heartbeat from the shard's owner for %v", watchSilence))
	})
	defer silence.Stop()
	stream, err := conn.NewStream(r.withTarget(ctx, owner), &watchDesc, w.Method.Procedure)
	if err != nil {
		return err
	}
	if err := stream.SendMsg(w.Method.Request(w.Key)); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	for first := true; ; first = false {
		m := w.Method.Message()
		err := stream.RecvMsg(m)
		if first {
			header, _ := stream.Header() // does not block: the header precedes the first message or the end of the stream
			if err = r.verifyResponder(header, owner, err); err == nil {
				if name := header.Get(wire.HeaderNode); len(name) > 0 {
					w.Origin.Node = name[0]
				}
			}
		}
		if err != nil {
			return err
		}
		silence.Reset(watchSilence)
		w.Origin.Epoch = m.GetEpoch()
		if err := w.Each(invoke.NewEvent(m)); err != nil {
			return callbackError{err}
		}
	}
}

func (r *Router) addWatch(p *forwardedWatch) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		return false
	}
	r.watches[p] = struct{}{}
	return true
}

func (r *Router) removeWatch(p *forwardedWatch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.watches, p)
}

// endWatches ends the forwarded watches whose shards have changed owner.
func (r *Router) endWatches() {
	r.mu.Lock()
	var over []*forwardedWatch
	for p := range r.watches {
		if r.table.at(p.shard).owner.Epoch != p.epoch || r.Serving(p.shard) {
			over = append(over, p)
		}
	}
	r.mu.Unlock()
	for _, p := range over {
		p.end(r.notOwner(p.shard))
	}
}
