package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/quern-io/quern/internal/observe/problem"
)

// ErrTypes means that a node has not started because its kinds do not fit the store's data.
var ErrTypes = errors.New("the program's types would misread or lose stored data")

// checkTypes fails if the node's kinds would misread or lose stored data, or if the store does not let it
// tell. It must be called when the store is readable, and before the node may own a shard.
func (n *Node) checkTypes(ctx context.Context) error {
	executable := n.env.ExecutableID()
	if executable == "" && len(n.kinds) > 0 {
		n.cfg.Logger.WarnContext(ctx, "cannot read the executable, so a new build with the same types is checked only like a restart",
			problem.ExecutableUnreadable.Lasting())
	}
	conflicts, err := n.runtime.CheckTypes(ctx, executable, n.cfg.AcceptTypes)
	switch {
	case err != nil && (!n.cfg.AcceptTypes || ctx.Err() != nil):
		return fmt.Errorf("quern: cannot check the program's types: %w\ntry again once the store is reachable, or start without the check with --accept-types (Config.AcceptTypes)", err)
	case err != nil:
		n.cfg.Logger.WarnContext(ctx, "starting without checking the types", slog.Any("err", err),
			problem.TypesUnchecked.Lasting())
	case conflicts != nil && !n.cfg.AcceptTypes:
		return fmt.Errorf("%w: %w: %w\nif the data is not affected, start with --accept-types (Config.AcceptTypes)", ErrConfig, ErrTypes, conflicts)
	case conflicts != nil:
		n.cfg.Logger.WarnContext(ctx, "accepting types that may misread or lose stored data", slog.Any("err", conflicts),
			problem.TypesAccepted.Lasting())
	}
	return nil
}
