package node

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/quern-io/quern/storage/embedded"
)

// A node that starts on a new store by mistake issues every number and takes every payment again. The checks in this
// file look for the traces of the store that it should have opened.

// checkNoBackups returns an error unless the node's target for backups is known to have none. It applies only to a
// node that is about to create a store, so other nodes start while their target is down.
func (n *Node) checkNoBackups(ctx context.Context) error {
	switch found, err := n.backupTarget.AnyBackup(ctx, n.env.FS); {
	case err != nil:
		return fmt.Errorf("quern: no store is created while %s cannot be read, because it may have the backups of an existing one: %w", n.backupTarget, err)
	case found != "":
		return fmt.Errorf("%w: the node would create an empty store, but %s is a backup of an existing one: "+
			"check --data, its volume and --store, or run quern restore; to start afresh, use another --backup-dir", ErrConfig, found)
	default:
		return nil
	}
}

// checkDataDir returns an error if the data directory belongs to another sort of store than the configured one. The
// embedded and the replicated store tell their directories apart themselves.
func (n *Node) checkDataDir() error {
	dir := n.cfg.DataDir
	if dir == "" {
		return nil
	}
	local := n.cfg.Store == StoreEmbedded || n.cfg.Store == StoreReplicated
	switch use := embedded.UseOf(n.env.FS, dir); {
	case use == embedded.HoldsStore && !local:
		return fmt.Errorf("%w: %s holds an embedded or a replicated store, which this node would ignore: "+
			"start the node with that store or, if its data has moved, with an empty directory", ErrConfig, dir)
	case use == embedded.HoldsMirror && !n.cfg.postgres():
		return fmt.Errorf("%w: %s belongs to a node on PostgreSQL, but this node has the %s store: "+
			"set --store or QUERN_STORE to the server's URL or, to leave PostgreSQL, use an empty directory", ErrConfig, dir, n.cfg.Store)
	default:
		return nil
	}
}

// checkUnmarked returns an error if the data directory shows that the node has had a store on PostgreSQL. It applies only to a
// node that is about to create a store.
func (n *Node) checkUnmarked() error {
	if dir := n.cfg.DataDir; dir != "" && embedded.UseOf(n.env.FS, dir) == embedded.HoldsMirror {
		return fmt.Errorf("%w: the node would create an empty store, but %s belongs to a node that already had one: "+
			"check the server, the database and the schema in --store; to start afresh, use an empty directory", ErrConfig, dir)
	}
	return nil
}

// markDataDir makes the data directory of a node on PostgreSQL known to checkDataDir. A failure does not prevent the
// start, because no other store can be created in a directory that is full or read-only.
func (n *Node) markDataDir(ctx context.Context) {
	if !n.cfg.postgres() || n.cfg.DataDir == "" {
		return
	}
	if err := embedded.ReserveMirror(n.env.FS, n.cfg.DataDir); err != nil {
		n.cfg.Logger.WarnContext(ctx, "cannot mark the data directory as that of a node on PostgreSQL", slog.Any("err", err))
	}
}
