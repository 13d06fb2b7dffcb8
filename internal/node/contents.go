package node

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/node/contents"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// stuckTimeout limits the time spent asking the nodes where their stuck messages are.
const stuckTimeout = time.Second

// newContents returns the service for keys and stuck messages. The runtime must exist.
func (n *Node) newContents() *contents.Service {
	cfg := contents.Config{
		Runtime: n.runtime, Batcher: n, Kinds: n.cfg.kindNames(), Now: n.env.Now,
		Store: n.info, StoreCopy: n.backupSource, LocateStuck: n.locateStuck,
	}
	if n.member != nil {
		cfg.View = n.member.seen
	}
	return contents.New(cfg)
}

// locateStuck implements contents.Config.LocateStuck.
func (n *Node) locateStuck(ctx context.Context) []*quernv1.StuckInboxes {
	own := n.runtime.StuckInboxes()
	ctx, cancel := context.WithTimeout(ctx, stuckTimeout)
	defer cancel()
	others := askOthers(n.member, func(to cluster.Member) []*quernv1.StuckInboxes {
		found, _ := n.member.router.StuckInboxes(ctx, to.Name, to.Addr) // after an error, the node's shards are read
		return found
	})
	return append(slices.Concat(others()...), own...)
}
