package node

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// waitingRoom serves the node's ports while the node waits for the store to be created, so that
// operators can find out why the node is waiting. A waitingRoom is a server.Backend that has no
// shards, and rejects calls with an error that explains the wait.
type waitingRoom struct {
	node *Node
	why  atomic.Pointer[string]
}

// wait records why the node is waiting, and opens the ports on the first call. Only the goroutine
// that opens the node may call this method.
func (w *waitingRoom) wait(ctx context.Context, why string) {
	if w.why.Swap(&why) != nil {
		return
	}
	if err := w.node.listen(ctx, w, nil); err != nil {
		w.node.cfg.Logger.WarnContext(ctx, "cannot listen while waiting for the store", slog.Any("err", err))
	}
}

// close frees the ports for the node's real server.
func (w *waitingRoom) close(ctx context.Context) {
	if s := w.node.server; s != nil {
		_ = s.Stop(ctx) // Stop fails only if it had to abort calls, and those calls would have been rejected anyway
		w.node.server = nil
	}
}

func (w *waitingRoom) Ready() error {
	return failure.New(failure.StoreUnavailable, "%s is waiting for the store to be created: %s", w.Name(), *w.why.Load()).After(time.Second)
}

func (w *waitingRoom) Activity(context.Context, *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	name := w.Name()
	return &quernv1.MaintenanceServiceActivityResponse{
		Status: &quernv1.ClusterServiceStatusResponse{
			Cluster: w.node.cfg.Cluster, Store: StoreReplicated, Durable: true,
			Nodes: []*quernv1.ClusterNode{{Node: name, State: string(cluster.Joining)}},
		},
		Nodes: []*quernv1.NodeActivity{{Node: name}},
		Findings: []*quernv1.Finding{{
			Nodes: []string{name}, Urgent: true, What: "the node is waiting for the store to be created: " + *w.why.Load(),
			Remedy: "Start three nodes with the same cluster name, and check that each can reach Consul.",
		}},
	}, nil
}

func (w *waitingRoom) Name() string { return w.node.cfg.Node }
func (*waitingRoom) Shards() uint32 { return 0 }
func (*waitingRoom) EndWaits()      {}

func (w *waitingRoom) Invoke(context.Context, *handles.Operation) error { return w.Ready() }
func (w *waitingRoom) Watch(context.Context, *handles.Watch) error      { return w.Ready() }

func (w *waitingRoom) OpenSession(_ uint32, done func(string, uint64, error))    { done("", 0, w.Ready()) }
func (w *waitingRoom) CloseSession(_ uint32, _ string, done func(uint64, error)) { done(0, w.Ready()) }

func (w *waitingRoom) Submit(_ *handles.Operation, _ time.Time, done op.Completer) {
	done.Completed(0, w.Ready())
}

func (w *waitingRoom) SubmitWait(o *handles.Operation, deadline time.Time, done op.Completer) (cancel func(bool)) {
	w.Submit(o, deadline, done)
	return nil
}

func (w *waitingRoom) Routes(context.Context, uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	return nil, w.Ready()
}
