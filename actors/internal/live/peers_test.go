package live

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// remoteNode owns the only shard. It never answers a request that waits, so the test decides when notices arrive.
type remoteNode struct {
	ring  *Ring
	epoch uint64
	err   error
}

func (n *remoteNode) fetch(ctx context.Context, in *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
	if in.GetWait() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	out, err := n.ring.Read(ctx, in)
	if err != nil {
		return nil, err
	}
	out.Epochs = []uint64{n.epoch}
	return out, n.err
}

func stateOf(key string) []storage.Batch {
	return []storage.Batch{{Records: []storage.Record{{Key: record.AppendStateKey(nil, "Kind", key)}}}}
}

func (n *remoteNode) commit(key string) { n.ring.End(n.ring.Begin(), stateOf(key)) }

func TestNoChangeGoesUnnoticed(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(*remoteNode){
		"a commit": func(n *remoteNode) { n.commit("read") },
		"a commit in progress": func(n *remoteNode) {
			number := n.ring.Begin()
			time.AfterFunc(time.Millisecond, func() { n.ring.End(number, stateOf("read")) })
		},
		"a commit that hangs": func(n *remoteNode) { n.ring.Begin() },
		"a new epoch":         func(n *remoteNode) { n.epoch++ },
		"no owner":            func(n *remoteNode) { n.epoch = 0 },
		"a node that fails":   func(n *remoteNode) { n.err = errors.ErrUnsupported },
		"another process":     func(n *remoteNode) { n.ring = NewRing(ringBytes) },
		"a full ring": func(n *remoteNode) {
			n.commit("read")
			n.commit(strings.Repeat("k", ringBytes))
		},
		"an expired notice": func(n *remoteNode) {
			n.commit("read")
			n.ring.Tick(time.Now().Add(noticesKept))
		},
		"an expired kind": func(n *remoteNode) {
			n.ring.Tick(time.Now().Add(kindsKept))
			n.commit("read")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := &remoteNode{ring: NewRing(ringBytes), epoch: 1}
				hub := New(Config{Shards: 1})
				defer hub.Close(errRunEnded)
				nodes := func() map[string]Fetch { return map[string]Fetch{"remote": node.fetch} }
				qs := NewQueries(hub, QueriesConfig{Kinds: new(catalog.Catalog), Nodes: nodes, Processors: 1})
				s := &source{id: sourceID{grain: string(record.AppendStateKey(nil, "Kind", "read"))}, kind: "Kind"}
				qs.addSource(s)
				changes := func() bool {
					before := s.version.Load()
					if err := qs.collect(t.Context()); err != nil {
						t.Fatal(err)
					}
					return s.version.Load() != before
				}
				changes()
				node.commit("other")
				if changes() {
					t.Error("the commit of another grain counts as a change")
				}
				event(node)
				if !changes() {
					t.Error("the grain counts as unchanged")
				}
			})
		})
	}
}

func TestOnlyFrequentNoticesArePaced(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]time.Duration{0: followEvery, time.Millisecond: followEvery, time.Second: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			starts := make(chan time.Time)
			fetch := func(ctx context.Context, _ *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
				select {
				case starts <- time.Now():
					wake.After(wait, ctx.Done())
				case <-ctx.Done():
				}
				return &quernv1.PeerServiceNoticesResponse{Epochs: []uint64{1}}, ctx.Err()
			}
			hub := New(Config{Shards: 1})
			defer hub.Close(errRunEnded)
			qs := NewQueries(hub, QueriesConfig{Kinds: new(catalog.Catalog), Processors: 1})
			go qs.follow(t.Context(), &peer{fetch: fetch, epochs: make([]uint64, 1)})
			first := <-starts
			if got := (<-starts).Sub(first); got != want {
				t.Errorf("requests that take %v are %v apart, want %v", wait, got, want)
			}
		})
	}
}
