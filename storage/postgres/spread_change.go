package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// ServerStatus describes one server of a [Spread], as this process sees it.
type ServerStatus struct {
	Name, URL string
	Draining  bool
	// Problem is the reason why the server cannot be used, or nil.
	Problem error
	// Warnings describes the checks that this process cannot make on the server.
	Warnings []string
	// Shards is the number of shards whose home the server is, and Planned is that number after all
	// moves. Copies is the number of other shards of which the server may have records.
	Shards, Planned, Copies int
}

// Status checks the servers, and returns them together with the number of shards that have yet to move.
func (s *Spread) Status(ctx context.Context) (servers []ServerStatus, toMove int, err error) {
	w, err := s.refresh(ctx)
	if err != nil {
		return nil, 0, err
	}
	planned := w.list.load()
	for _, v := range w.servers {
		status := ServerStatus{Name: v.name, URL: v.url, Draining: w.list.entry(v.name).State == draining, Problem: v.problem(), Planned: planned[v.name]}
		status.Warnings = v.warnings()
		for shard := range s.info.Shards {
			if s.home(shard) == v {
				status.Shards++
				if w.list.Homes[shard] != v.name {
					toMove++
				}
			}
			if v.hasCopy(shard) {
				status.Copies++
			}
		}
		servers = append(servers, status)
	}
	return servers, toMove, nil
}

// refresh checks all servers, and returns the view afterwards.
func (s *Spread) refresh(ctx context.Context) (*view, error) {
	if err := s.discover(ctx); err != nil {
		return nil, err
	}
	s.survey(ctx, s.view.Load().servers)
	return s.view.Load(), ctx.Err()
}

// amend records a new version of the list. The function edit changes a copy of the current list, and is
// called again if another process has changed the list in the meantime.
func (s *Spread) amend(ctx context.Context, edit func(w *view, l *list) error) error {
	for range maxHops {
		w, err := s.refresh(ctx)
		if err != nil {
			return err
		}
		l := w.list.next()
		if err := edit(w, &l); err != nil || encode(l) == encode(w.list) {
			return err
		}
		var won bool
		write := func(ctx context.Context, store *Store, tx pgx.Tx) (err error) {
			won, err = store.writeList(ctx, tx.Conn(), l)
			return err
		}
		if err := w.named(w.list.keeper()).inTransaction(ctx, write); err != nil {
			return err
		}
		if !won {
			continue
		}
		for _, v := range w.servers {
			if l.entry(v.name).State == removed {
				_ = v.inTransaction(ctx, write) // this helps nodes that start through that server, which may be gone
			}
		}
		s.adopt(l, "")
		_, err = s.refresh(ctx)
		return err
	}
	return fmt.Errorf("%w: other changes kept interfering; try again", ErrChange)
}

// find returns the entry of a server that has not been removed.
func (l list) find(name string) (*entry, error) {
	if e := l.entry(name); e != nil && e.State != removed {
		return e, nil
	}
	return nil, fmt.Errorf("%w: unknown server %q; known servers: %s", ErrChange, name, strings.Join(l.in(active, draining), ", "))
}

// Balance plans the same number of shards for every server that is not draining. The owners of the
// shards then move them. Like all changes, Balance returns ErrChange if it has changed nothing, and may
// be repeated after any other error.
func (s *Spread) Balance(ctx context.Context) error {
	return s.amend(ctx, func(w *view, l *list) error {
		l.balance()
		l.byOwner(w.list, s.owners(ctx, w), s.homeNames())
		return nil
	})
}

// Drain plans other homes for a server's shards. The server gets no more shards until it is added again.
func (s *Spread) Drain(ctx context.Context, name string) error {
	return s.amend(ctx, func(w *view, l *list) error {
		e, err := l.find(name)
		if err != nil {
			return err
		}
		e.State = draining
		if len(l.in(active)) == 0 {
			return fmt.Errorf("%w: no other server can take the shards of %s; add one first", ErrChange, name)
		}
		l.rehome()
		l.byOwner(w.list, s.owners(ctx, w), s.homeNames())
		return nil
	})
}

// homeNames returns the name of each shard's home.
func (s *Spread) homeNames() []string {
	names := make([]string, s.info.Shards)
	for shard := range s.info.Shards {
		names[shard] = s.home(shard).name
	}
	return names
}

// owners returns the incarnation of each shard's last owner, or "" if the shard's server does not respond.
func (s *Spread) owners(ctx context.Context, w *view) []string {
	owners := make([]string, s.info.Shards)
	for _, v := range w.servers {
		_ = v.call(ctx, func(ctx context.Context, store *Store) error { // a plan is valid whatever the owners are
			return store.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
				var shard int
				var owner []byte
				rows, _ := conn.Query(ctx, store.expand(`SELECT shard, `+unmarked+` FROM $shards WHERE shard >= 0 AND shard < $1`), len(owners)) // ForEachRow returns the error
				_, err := pgx.ForEachRow(rows, []any{&shard, &owner}, func() error {
					owners[shard] = string(owner)
					return nil
				})
				return err
			})
		})
	}
	return owners
}

// Remove takes a drained server out of the store. All other servers must be up.
func (s *Spread) Remove(ctx context.Context, name string) error {
	return s.amend(ctx, func(w *view, l *list) error {
		if l.isRemoved(name) {
			return nil
		}
		e, err := l.find(name)
		if err != nil {
			return err
		}
		if e.State != draining {
			return fmt.Errorf("%w: %s is in use; run quern store drain %[2]s --wait first", ErrChange, name)
		}
		e.State = removed
		return s.checkElsewhere(ctx, w, name)
	})
}

// checkElsewhere returns an error unless every shard is on another server than the named one, which is
// draining. A server that has the current list lets no shard leave for a draining server.
func (s *Spread) checkElsewhere(ctx context.Context, w *view, name string) error {
	asked := slices.DeleteFunc(slices.Clone(w.servers), func(v *server) bool { return v.name == name })
	s.survey(ctx, asked) // gives each server the list
	if v := w.named(name); v.problem() == nil {
		asked = append(asked, v)
	}
	newest, tables := make([]homeRow, s.info.Shards), make(map[string][]homeRow)
	for _, v := range asked {
		if v.name != name && v.problem() == nil && v.listed.Load() < w.list.Version {
			return fmt.Errorf("%w: %s does not have the current list of servers yet; try again", ErrChange, v.name)
		}
		err := v.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) (err error) {
			tables[v.name], err = store.readHomes(ctx, tx.Conn())
			return err
		})
		if err != nil {
			return err
		}
		keepNewest(newest, tables[v.name])
	}
	for shard, h := range newest {
		if own := tables[h.Home]; h.Home == name || own == nil || own[shard].Home != h.Home {
			return fmt.Errorf("%w: shard %d is still on %s or is moving; wait with quern store drain %[3]s --wait", ErrChange, shard, name)
		}
	}
	return nil
}
