package node

import (
	"context"
	"fmt"
	"log/slog"
)

// checkTypes fails if the node's kinds would misread or lose stored data. It must be called when the
// store is readable, and before the node may own a shard.
func (n *Node) checkTypes(ctx context.Context) error {
	switch conflicts := n.runtime.CheckTypes(ctx); {
	case conflicts == nil:
		return nil
	case n.cfg.AcceptTypes:
		n.cfg.Logger.WarnContext(ctx, "accepting types that may misread or lose stored data", slog.Any("err", conflicts))
		return nil
	default:
		return fmt.Errorf("%w: the program's types would misread or lose stored data: %w\nif the data is not affected, start with --accept-types (Config.AcceptTypes)", ErrConfig, conflicts)
	}
}
