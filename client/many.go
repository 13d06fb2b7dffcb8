package client

import (
	"context"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// many runs an AddMany as one Add per key.
func (c *Client) many(ctx context.Context, info *callinfo.Info, bulk *handles.Operation) error {
	in, out, err := op.CheckMany(bulk)
	keys, deltas := in.GetKeys(), in.GetDeltas()
	switch {
	case err != nil:
		return err
	case len(keys) == 0:
		return nil
	case ctx.Err() != nil:
		return contextEnded(ctx.Err())
	}
	one := handles.Operation{Method: invoke.CounterAdd}
	add := quernv1.CounterServiceAddRequest{Guard: in.GetGuard()}
	one.Request = &add
	e := c.engine
	r := e.rounds.get(len(keys))
	keyOfAdd := op.KeysOfAdds(in)
	for i, key := range keys {
		once := keyOfAdd(key)
		add.Key, one.Key = key, key
		add.IdempotencyKey, one.IdempotencyKey = once, once
		if len(deltas) > 0 {
			add.Delta = &deltas[i]
		}
		err := keyspace.Check(key)
		if err == nil {
			err = r.add(i, &one)
		}
		if err != nil {
			r.refuse(i, err)
		}
	}
	if r.remaining > 0 {
		e.runRound(ctx, info, r)
	}
	out.Values = make([]int64, len(keys))
	var reply quernv1.CounterServiceAddResponse
	for i := range r.commands {
		err := r.err(i)
		if err == nil {
			reply.Value = 0
			err = reply.UnmarshalVT(r.commands[i].reply.of(r.replies))
		}
		if err != nil {
			out.Failures = append(out.Failures, invoke.AddFailure(i, err))
			continue
		}
		out.Values[i] = reply.GetValue()
	}
	bulk.Origin = handles.Origin{}
	e.rounds.put(r)
	return nil
}
