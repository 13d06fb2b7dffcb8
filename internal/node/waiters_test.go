package node_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
)

// queueAtEveryShard holds enough locks to cover all shards, and lets the callers queue for each, in their order.
func (w *members) queueAtEveryShard(ctx context.Context, holder *process, callers []*client.Client) (keys, owners []string) {
	w.Helper()
	for i := range 12 {
		key := fmt.Sprint("lock", i)
		keys = append(keys, key)
		if grant, err := handles.NewLock(holder, key).Grant(ctx, handles.LockOptions{Owner: "holder", TTL: time.Hour}); err != nil || !grant.Held {
			w.Fatalf("%s: got %+v, %v", key, grant, err)
		}
	}
	for i, c := range callers {
		owner := fmt.Sprint("waiter", i)
		owners = append(owners, owner)
		for _, key := range keys {
			go func() {
				_, _ = c.Lock(key).Grant(ctx, handles.LockOptions{Owner: owner, TTL: time.Hour, Wait: time.Hour})
			}()
		}
		w.pass(time.Second)
	}
	return keys, owners
}

// wantQueues checks the owners that wait for each lock.
func (w *members) wantQueues(through *process, keys, want []string) {
	w.Helper()
	for _, key := range keys {
		info, err := handles.NewLock(through, key).Get(w.Context())
		if err != nil || !slices.Equal(info.Queue, want) {
			w.Errorf("%s has the waiters %v, %v; want %v", key, info.Queue, err, want)
		}
	}
}

// TestWaitersOutlastTheirNode lets every second waiter call through the node that goes away, which also owns some
// of the locks.
func TestWaitersOutlastTheirNode(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*members, *process){
		"stop": func(w *members, p *process) {
			if err := p.Close(w.Context()); err != nil {
				w.Error(err)
			}
		},
		"crash": func(_ *members, p *process) { p.kill() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inMembers(t, node.StoreReplicated, func(w *members) {
				all := w.openAll("", "", "")
				var callers []*client.Client
				for range 3 {
					callers = append(callers, w.dialClient(allAddrs, client.Options{OneNode: true}), w.dialClient("10.0.0.3:7411", client.Options{OneNode: true}))
				}
				keys, owners := w.queueAtEveryShard(w.Context(), all[2], callers)
				end(w, all[0])
				w.pass(time.Minute)
				w.wantQueues(all[2], keys, owners)
			})
		})
	}
}

func TestForwardedWaitersThatAreGoneLeaveTheQueue(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		ctx, cancel := context.WithCancel(w.Context())
		keys, _ := w.queueAtEveryShard(ctx, all[2], []*client.Client{w.dialClient(allAddrs, client.Options{OneNode: true})})
		cancel()
		w.pass(100 * time.Millisecond)
		w.wantQueues(all[2], keys, nil)

		machine := w.network.Host("10.0.0.8")
		keys, _ = w.queueAtEveryShard(w.Context(), all[2], []*client.Client{w.dialClient(allAddrs, client.Options{OneNode: true, Dial: machine.Dial})})
		machine.Kill()
		w.pass(5100 * time.Millisecond)
		w.wantQueues(all[2], keys, nil)
	})
}
