package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/record"
)

// This file has the events of a load; see lifecycle.go.

// wanted is a request to load a grain's state and, optionally, the grain's guards and inbox.
type wanted struct {
	grain         *grain
	guards, inbox bool
	// The loader sets the fields below.
	state    []byte // nil if there is no record
	marks    []byte // the guard record
	heads    []byte // the record that describes the grain's collections
	messages []*message
	err      error
}

// read reads the records of items from the store, and sets the err field of each item that fails.
func (r *Runtime) read(ctx context.Context, shard uint32, items []wanted) {
	if len(items) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	states := record.NewStateKeys(len(items))
	for _, w := range items {
		states.Add(w.grain.kind.kind.Name(), w.grain.key)
	}
	keys := states.Keys
	var others []*[]byte // where to put the records whose keys follow the state keys
	for i := range items {
		w := &items[i]
		if w.guards {
			keys, others = append(keys, record.AppendGuardKey(nil, w.grain.kind.kind.Name(), w.grain.key)), append(others, &w.marks)
		}
		if w.grain.kind.keeps {
			keys, others = append(keys, record.AppendHeadsKey(nil, w.grain.kind.kind.Name(), w.grain.key)), append(others, &w.heads)
		}
	}
	err := r.store.Read(ctx, shard, keys, func(i int, value []byte) {
		if i < len(items) {
			items[i].state = append([]byte{}, value...)
		} else {
			*others[i-len(items)] = append([]byte{}, value...)
		}
	})
	for i := range items {
		if err != nil {
			items[i].err = unreadable(err)
		} else if items[i].err = r.readLateHeads(ctx, shard, &items[i]); items[i].err == nil && items[i].inbox {
			items[i].err = r.readInbox(ctx, shard, &items[i])
		}
	}
}

// install decodes the loaded records into the grain.
func (r *residents) install(w *wanted) error {
	s := r.shard
	if w.err != nil {
		return w.err
	}
	g := w.grain
	if g.is(loading) {
		if w.state != nil {
			before := g.weight()
			err := record.DecodeState(g.state, w.state)
			r.weight += g.weight() - before
			if err != nil {
				return undecodable(g, err)
			}
		}
		if err := s.collections.install(g, w.heads); err != nil {
			return err
		}
		g.timer = g.state.Due()
		g.clear(loading)
	}
	if w.inbox {
		s.mail.install(g, w.messages)
	}
	if w.guards {
		return s.guards.install(g, w.marks)
	}
	return nil
}
