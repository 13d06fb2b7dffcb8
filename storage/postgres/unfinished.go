package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

// ErrUnfinished means that the schema has a copy that may lack commits; see [Restorer.Begin].
var ErrUnfinished = errors.New("postgres: the store is an unfinished copy")

// unfinishedHash stands in place of formatHash until a copy is finished, so that every release refuses to open it.
const unfinishedHash = "unfinished"

// copyPatience is the Patience and the Timeout for an unfinished store. Its commits are large, and a failure wastes the whole load.
const copyPatience = 2 * time.Minute

// Begin is like Load, but no node can open the store until Finish has succeeded. The Restorer must have only one server.
func (r *Restorer) Begin(ctx context.Context, from storage.Store, progress func(shards uint32)) error {
	return r.load(ctx, from, unfinishedHash, progress)
}

// Finish calls a function that adds further commits to the store of Begin, and then lets nodes open that store.
func (r *Restorer) Finish(ctx context.Context, complete func(context.Context, storage.Store) error) error {
	only := r.stores[0]
	s, err := Open(ctx, Options{URL: only.options.URL, Lone: true, Patience: copyPatience, Timeout: copyPatience, unfinished: true})
	if err == nil {
		defer func() { _ = s.Close(context.WithoutCancel(ctx)) }() // no call is in progress
		err = complete(ctx, s)
	}
	if err != nil {
		return fmt.Errorf("%w; the copy is unfinished: %s", err, only.dropAdvice())
	}
	return s.inTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, s.expand(`UPDATE $meta SET hash = $1`), formatHash)
		return err
	})
}

func (s *Store) errUnfinished() error {
	return fmt.Errorf("%w: wait until quern restore --follow has ended; if that has failed, %s", ErrUnfinished, s.dropAdvice())
}

func (s *Store) dropAdvice() string {
	return fmt.Sprintf("run DROP SCHEMA %s CASCADE, and restore again", quote(s.schema))
}
