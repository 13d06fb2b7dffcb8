package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// join records the cluster's name in a schema that has no name recorded yet, or checks the
// cluster's name against the recorded name. A store that is opened without a cluster ignores the
// name; such a store is protected by the epochs and the single-node lock instead.
func (s *Store) join(ctx context.Context, tx pgx.Tx) error {
	if s.options.Cluster == "" {
		return nil
	}
	if err := s.addColumn(ctx, tx, "cluster"); err != nil {
		return err
	}
	const statement = `UPDATE $meta SET cluster = coalesce(cluster, $1) RETURNING cluster`
	var name string
	if err := tx.QueryRow(ctx, s.expand(statement), s.options.Cluster).Scan(&name); err != nil {
		return err
	}
	if name != s.options.Cluster {
		return fmt.Errorf("%w: the schema %q belongs to cluster %q, not %q; choose another schema with ?schema=NAME in the URL", ErrCluster, s.schema, name, s.options.Cluster)
	}
	return nil
}

// share takes the single-node lock in shared mode for the lifetime of the connection, so that a
// single node cannot serve alongside the members of a cluster. It also takes equippedLock.
func (s *Store) share(ctx context.Context, conn *pgx.Conn) error {
	if s.options.Cluster == "" {
		return nil
	}
	if !s.sessions.lock(conn) {
		return ErrClosed
	}
	const query = `SELECT CASE WHEN $1 THEN pg_try_advisory_lock_shared($2) END, pg_try_advisory_lock_shared($3)`
	var had bool
	if err := conn.QueryRow(ctx, query, !s.bare.Load(), s.advisory(equippedLock), s.advisory("lone node")).Scan(nil, &had); err != nil {
		return fmt.Errorf("postgres: acquire the cluster's shared lock: %w", err)
	}
	if !had {
		return fmt.Errorf("%w: that node runs without Consul; stop it, or choose another schema with ?schema=NAME in the URL", ErrTaken)
	}
	return nil
}
