package actors

import (
	"context"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has both ends of the deliveries between nodes.

// carry gives a delivery to the Carrier, in the bytes that the outbox has stored. It does not block.
func (dp *dispatcher) carry(to, from uint32, batch []outgoing, done func(error)) {
	numbers, messages := make([]uint64, len(batch)), make([][]byte, len(batch))
	for i := range batch {
		e := &batch[i]
		numbers[i], messages[i] = e.Number, e.Encoded
		if e.Encoded != nil {
			continue
		}
		var err error
		if messages[i], err = e.Message.encode(nil); err != nil { // without a durable store, it leaves before its commit
			done(err)
			return
		}
	}
	dp.remote.Add(1)
	dp.rt.cfg.Carrier.Carry(dp.rt.life.ctx, to, from, numbers, messages, func(backlogs []*quernv1.PeerBacklog, err error) {
		defer dp.remote.Done()
		if err == nil {
			dp.backlogs.Update(to, backlogs)
		}
		done(err)
	})
}

type shardPair struct{ from, to uint32 }

// arrivedGroup has deliveries to one shard that a call of another node has brought. They share a turn. It implements
// dispatchable and op.Completer.
type arrivedGroup struct {
	deliveryTurn

	dp   *dispatcher
	to   uint32
	done []op.Completer // one for each delivery
}

func (*arrivedGroup) seal(*dispatcher) {}

func (a *arrivedGroup) dispatch(dp *dispatcher) { dp.rt.shards[a.to].hostWork(&a.deliveryTurn, a) }

// Completed implements op.Completer.
func (a *arrivedGroup) Completed(epoch uint64, err error) {
	a.dp.mu.Lock()
	for _, d := range a.deliveries {
		delete(a.dp.arrived, shardPair{d.origin, a.to})
	}
	a.dp.mu.Unlock()
	for _, done := range a.done {
		done.Completed(epoch, err)
	}
}

var errStillDelivering = failure.New(failure.Overloaded, "an earlier delivery between the same shards is still in progress")

// add adds a delivery. It rejects the delivery if an earlier one between the same shards has not completed.
func (a *arrivedGroup) add(d *delivery, done op.Completer) {
	dp, pair := a.dp, shardPair{d.origin, a.to}
	dp.mu.Lock()
	isRepeated := dp.arrived[pair]
	dp.arrived[pair] = true
	dp.mu.Unlock()
	if isRepeated {
		done.Completed(0, errStillDelivering)
		return
	}
	a.deliveries, a.done = append(a.deliveries, d), append(a.done, done)
}

// deliveryTimeout is the longest time that the deliveries of one request wait for each other. The sender
// repeats those that take longer.
const deliveryTimeout = 500 * time.Millisecond

// Deliver accepts messages that the shards of another node have sent to the shards of this node; see
// [Carrier].
func (r *Runtime) Deliver(ctx context.Context, in *quernv1.PeerServiceDeliverRequest) (*quernv1.PeerServiceDeliverResponse, error) {
	all := append([]*quernv1.PeerServiceDeliverRequest{in}, in.GetMore()...)
	if len(all) > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, deliveryTimeout)
		defer cancel()
	}
	w, dp := op.NewWaiter(len(all)), &r.mail.dispatcher
	var groups []*arrivedGroup
	byShard := make(map[uint32]*arrivedGroup)
	for i, one := range all {
		d, err := r.decodeDelivery(one)
		if err != nil {
			w.For(i).Completed(0, err)
			continue
		}
		to := one.GetShard()
		if byShard[to] == nil {
			byShard[to] = &arrivedGroup{dp: dp, to: to}
			groups = append(groups, byShard[to])
		}
		byShard[to].add(d, w.For(i))
	}
	for _, group := range groups {
		if len(group.deliveries) > 0 {
			dp.add(group, false)
		}
	}
	w.Wait(ctx)
	out := &quernv1.PeerServiceDeliverResponse{Failures: make(map[uint32]string)}
	out.Backlogs = r.mail.backlogs.Slowing(func(shard uint32) bool { return byShard[shard] != nil })
	for i := range all {
		switch _, err := w.Answer(i); {
		case err == nil:
		case len(all) == 1:
			return nil, err
		default:
			out.Failures[uint32(i)] = strings.ToValidUTF8(err.Error(), "?")
		}
	}
	return out, nil
}

func (r *Runtime) decodeDelivery(in *quernv1.PeerServiceDeliverRequest) (*delivery, error) {
	if err := r.checkShard(in.GetShard()); err != nil {
		return nil, err
	}
	from, numbers, messages := in.GetFromShard(), in.GetNumbers(), in.GetMessages()
	if len(numbers) != len(messages) || from >= uint32(len(r.shards)) {
		return nil, failure.New(failure.InvalidField, "invalid delivery: %d messages with %d numbers from shard %d", len(messages), len(numbers), from)
	}
	d := &delivery{origin: from, messages: make([]*message, len(messages))}
	for i, b := range messages {
		msg := r.pools.messages.get()
		d.messages[i] = msg
		if err := codec.Unmarshal(b, &msg.MessageRecord); err != nil {
			return nil, failure.Wrap(err, failure.InvalidField, "cannot decode message %d", numbers[i])
		}
		msg.number, msg.bytes = numbers[i], msg.measure()
	}
	return d, nil
}
