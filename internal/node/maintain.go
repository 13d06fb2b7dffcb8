package node

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// maintenance is one command that each node carries out for its own shards or its own disk.
type maintenance = quernv1.PeerServiceMaintainRequest

// Purge implements MaintenanceService.Purge.
func (n *Node) Purge(ctx context.Context, in *quernv1.MaintenanceServicePurgeRequest) (*quernv1.MaintenanceServicePurgeResponse, error) {
	q := &quernv1.GrainCommand{Kind: in.GetKind(), Key: in.GetKey(), Method: kind.MethodPurge}
	return new(quernv1.MaintenanceServicePurgeResponse), n.invokeAsOperator(ctx, q)
}

// Edit implements MaintenanceService.Edit.
func (n *Node) Edit(ctx context.Context, in *quernv1.MaintenanceServiceEditRequest) (*quernv1.MaintenanceServiceEditResponse, error) {
	request, err := proto.Marshal(in)
	if err != nil {
		return nil, failure.Wrap(err, failure.InvalidField, "cannot encode the edit: %v", err)
	}
	if err := n.invokeAsOperator(ctx, &quernv1.GrainCommand{Kind: in.GetKind(), Key: in.GetKey(), Method: kind.MethodEdit, Request: request}); err != nil {
		return nil, err
	}
	return new(quernv1.MaintenanceServiceEditResponse), nil
}

func (n *Node) invokeAsOperator(ctx context.Context, q *quernv1.GrainCommand) error {
	as := &callinfo.Info{Kind: kind.Operator, Key: n.cfg.Node}
	return n.Invoke(ctx, &handles.Operation{Method: invoke.GrainWrite, Key: q.GetKey(), Request: q, Reply: new(quernv1.GrainReply), Info: as})
}

// CountVersions implements MaintenanceService.CountVersions.
func (n *Node) CountVersions(ctx context.Context, in *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	return n.runtime.CountVersions(ctx, in)
}

// CompactStore implements MaintenanceService.Compact.
func (n *Node) CompactStore(ctx context.Context, in *quernv1.MaintenanceServiceCompactRequest) (*quernv1.MaintenanceServiceCompactResponse, error) {
	out := &quernv1.MaintenanceServiceCompactResponse{Store: n.info.Name}
	if !n.info.Durable {
		return out, nil
	}
	if err := n.allNodesRun(); err != nil {
		return nil, err
	}
	err := n.maintainShards(ctx, &maintenance{Step: &quernv1.PeerServiceMaintainRequest_EraseSessionsAfterMs{EraseSessionsAfterMs: in.GetGraceMs()}})
	if err == nil {
		err = n.runtime.AwaitSweeps(ctx)
	}
	if err != nil {
		return nil, err
	}
	command := &maintenance{Step: &quernv1.PeerServiceMaintainRequest_Compact{Compact: true}}
	if _, err := n.maintainHere(ctx, command); err != nil {
		return nil, err
	}
	out.Nodes = []string{n.cfg.Node}
	for n.member != nil { // one node at a time, so that a majority stays fast; a node may join meanwhile
		members := n.member.seen().Members
		at := slices.IndexFunc(members, func(m cluster.Member) bool { return !slices.Contains(out.GetNodes(), m.Name) })
		if at < 0 {
			break
		}
		if _, err := n.member.router.Maintain(ctx, members[at].Name, members[at].Addr, command); err != nil {
			return nil, err
		}
		out.Nodes = append(out.Nodes, members[at].Name)
	}
	slices.Sort(out.GetNodes())
	return out, n.allNodesRun()
}

// allNodesRun returns an error if a node that may have data on its disk is down, or if that is unknown.
func (n *Node) allNodesRun() error {
	if n.member == nil {
		return nil
	}
	view := n.member.seen()
	if !view.Fresh {
		return failure.New(failure.ConditionFailed, "node %s cannot reach Consul, so it cannot tell which nodes keep deleted data; try again when Consul is back", n.cfg.Node)
	}
	down := make(map[string]bool)
	for name := range view.Replicas {
		down[name] = true
	}
	for _, m := range view.Members {
		down[m.Name] = true
		if m.Passing {
			delete(down, m.Name)
		}
	}
	if len(down) > 0 {
		return failure.New(failure.ConditionFailed, "the nodes %v are down, and their disks keep deleted data; start them, or remove them and erase their disks", slices.Sorted(maps.Keys(down)))
	}
	return nil
}

// maintainShards has the owner of each shard carry out a command. The block of a grain concerns only one shard.
func (n *Node) maintainShards(ctx context.Context, command *maintenance) error {
	count := n.info.Shards
	if command.GetChangeBlock().GetKey() != "" {
		count = 1
	}
	return n.onShards(ctx, count, func() ([]uint32, error) { return n.maintainHere(ctx, command) }, func(to cluster.Member) ([]uint32, error) {
		return n.member.router.Maintain(ctx, to.Name, to.Addr, command)
	})
}

// maintainHere carries out a command on this node, and returns the shards for which it has.
func (n *Node) maintainHere(ctx context.Context, in *maintenance) (shards []uint32, err error) {
	switch command := in.GetStep().(type) {
	case *quernv1.PeerServiceMaintainRequest_EraseSessionsAfterMs:
		return n.runtime.EraseSessionResults(ctx, time.Duration(command.EraseSessionsAfterMs)*time.Millisecond)
	case *quernv1.PeerServiceMaintainRequest_Compact:
		return nil, n.compactHere(ctx)
	case *quernv1.PeerServiceMaintainRequest_Migrate:
		return n.runtime.Migrate(ctx, command.Migrate)
	case *quernv1.PeerServiceMaintainRequest_EndStreams:
		return nil, n.handlers.EndStreams(command.EndStreams)
	case *quernv1.PeerServiceMaintainRequest_ChangeBlock:
		return n.changeBlockHere(ctx, command.ChangeBlock)
	case *quernv1.PeerServiceMaintainRequest_ReadOnly:
		return n.runtime.ChangeBlock(ctx, actors.ReadOnly, command.ReadOnly)
	default:
		return nil, failure.New(failure.UnknownMethod, "node %s does not know this step of maintenance: upgrade it", n.cfg.Node)
	}
}

// compactHere removes deleted data from this node's disk.
func (n *Node) compactHere(ctx context.Context) (err error) {
	if store, ok := n.store.(storage.Compacter); ok {
		err = store.Compact(ctx)
	} else if n.cfg.DataDir != "" {
		err = embedded.DropMirror(n.env.FS, n.cfg.DataDir)
	}
	switch {
	case errors.Is(err, embedded.ErrSnapshot):
		return failure.New(failure.Overloaded, "node %s is busy with a backup or another compaction; try again when that has ended", n.cfg.Node).After(time.Second)
	case err != nil && ctx.Err() == nil:
		return failure.Wrap(err, failure.StoreUnavailable, "node %s cannot compact its files: %v", n.cfg.Node, err)
	default:
		return cmp.Or(ctx.Err(), err)
	}
}

// Maintain implements server.Peer.
func (b memberBackend) Maintain(ctx context.Context, in *maintenance) (*quernv1.PeerServiceMaintainResponse, error) {
	shards, err := b.member.node.maintainHere(ctx, in)
	return &quernv1.PeerServiceMaintainResponse{Shards: shards}, err
}

// Migrate implements MaintenanceService.Migrate.
func (n *Node) Migrate(ctx context.Context, in *quernv1.MaintenanceServiceMigrateRequest) (*quernv1.MaintenanceServiceMigrateResponse, error) {
	p, err := n.runtime.Passes(ctx, in.GetKind())
	if err == nil && !in.GetProgressOnly() {
		if err = n.maintainShards(ctx, &maintenance{Step: &quernv1.PeerServiceMaintainRequest_Migrate{Migrate: in.GetKind()}}); err == nil {
			p, err = n.runtime.Passes(ctx, in.GetKind())
		}
	}
	if err != nil {
		return nil, err
	}
	return &quernv1.MaintenanceServiceMigrateResponse{
		Shards: uint32(p.Shards), ShardsLeft: uint32(p.Migrating), Visited: p.Visited, FailedKey: p.FailedKey, Failure: p.Failure,
	}, nil
}
