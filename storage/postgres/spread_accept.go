package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// generationLeap exceeds the number of generations that a server can have lost unnoticed.
const generationLeap = 1 << 20

// Accept lets the store continue with a server that may have lost commits. Every process then reloads its
// shards. All servers must be reachable, because they know which shards have moved in the meantime.
//
// Accept returns the shards whose arrival at the server was lost. They have only the records that the
// server still has.
func (s *Spread) Accept(ctx context.Context, name string) (incomplete []uint32, err error) {
	w, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := w.list.find(name); err != nil {
		return nil, err
	}
	if !w.several() {
		return nil, w.servers[0].acceptOnly(ctx)
	}
	newest := make([]homeRow, s.info.Shards)
	for _, v := range w.servers {
		err := v.unchecked(ctx, func(ctx context.Context, store *Store, tx pgx.Tx, _ serverRow) error {
			homes, err := store.readHomes(ctx, tx.Conn())
			if err == nil {
				keepNewest(newest, homes)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	v := w.named(name)
	err = v.unchecked(ctx, func(ctx context.Context, store *Store, tx pgx.Tx, r serverRow) (err error) {
		if r.lost == "" {
			return nothingLost(v.name)
		}
		if incomplete, err = v.reconcile(ctx, store, tx, newest); err != nil {
			return err
		}
		if err := store.endLineages(ctx, tx.Conn()); err != nil {
			return err
		}
		beat := nextEra(max(r.beat, v.known.Load()))
		const statement = `UPDATE $server SET beat = $1, timeline = $2, lost = '', synchronous = ` + synchronous
		_, err = tx.Exec(ctx, store.expand(statement), beat, timelineOf(tx.Conn()))
		return err
	})
	if err != nil {
		return nil, err
	}
	v.probe(ctx)
	return incomplete, nil
}

// nothingLost returns the error for an Accept that has nothing to accept.
func nothingLost(server string) error {
	return fmt.Errorf("%w: %s has not lost commits, or the loss was already accepted", ErrChange, server)
}

// unchecked runs f in a transaction even if the server has lost commits. The server's row is locked.
func (v *server) unchecked(ctx context.Context, f func(ctx context.Context, store *Store, tx pgx.Tx, r serverRow) error) error {
	store := v.store.Load()
	if store == nil {
		return fmt.Errorf("%w: %w", ErrChange, v.problem())
	}
	ctx, cancel := context.WithTimeout(ctx, store.options.Timeout)
	defer cancel()
	err := store.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, store.expand(`SELECT FROM $server FOR UPDATE`)); err != nil {
				return err
			}
			r, err := store.readRow(ctx, tx.Conn(), serverTable)
			if err != nil {
				return err
			}
			return f(ctx, store, tx, r)
		})
		return withWarning(conn.Conn(), err)
	})
	if err != nil && !errors.Is(err, ErrChange) {
		return fmt.Errorf("%w %s: %w", ErrServer, v.name, store.explain(err))
	}
	return err
}

// reconcile makes the server the home of exactly those shards that the newest rows assign to it. It
// returns the shards that it had to create.
func (v *server) reconcile(ctx context.Context, store *Store, tx pgx.Tx, newest []homeRow) (created []uint32, err error) {
	own, err := store.readHomes(ctx, tx.Conn())
	if err != nil {
		return nil, err
	}
	var b pgx.Batch
	set := store.expand(`UPDATE $homes SET generation = $2, home = $3, copy = $4, epoch = $5, incarnation = $6, time = $7 WHERE shard = $1`)
	for i, h := range newest {
		switch was := own[i].Home == v.name; {
		case h.Home == v.name:
			if !was {
				created = append(created, h.Shard)
				b.Queue(store.expand(`INSERT INTO $shards (shard, epoch, incarnation, time) VALUES ($1, $2, $3, $4)`), h.Shard, h.Epoch, h.Incarnation, h.Time)
			}
			b.Queue(set, h.Shard, h.Generation+generationLeap, h.Home, false, h.Epoch, h.Incarnation, h.Time)
		case was:
			b.Queue(store.expand(`DELETE FROM $shards WHERE shard = $1`), h.Shard)
			b.Queue(set, h.Shard, h.Generation, h.Home, true, h.Epoch, h.Incarnation, h.Time)
		}
	}
	return created, tx.SendBatch(ctx, &b).Close()
}
