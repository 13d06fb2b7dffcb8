package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
)

// skipped holds a warning for each check that the store cannot make.
type skipped struct {
	mu      sync.Mutex
	byCheck map[string]string
}

// warn sets the warning of a check, and logs it if it is new. The empty text removes the warning.
func (s *Store) warn(ctx context.Context, check, text string) {
	s.skipped.mu.Lock()
	defer s.skipped.mu.Unlock()
	switch text {
	case s.skipped.byCheck[check]:
	case "":
		delete(s.skipped.byCheck, check)
	default:
		s.skipped.byCheck[check] = text
		s.options.Logger.WarnContext(ctx, "a check of the PostgreSQL server is off", slog.String("reason", text))
	}
}

// optional handles the result of a query without which the store can run. If the server or the role does
// not allow the query, optional warns of the consequence, names the missing grant, and returns nil.
func (s *Store) optional(ctx context.Context, err error, consequence, grant string) error {
	var text string
	switch {
	case err == nil:
	case refusedFor(err, codeNoPrivilege):
		text = fmt.Sprintf("%s (%v): run GRANT %s TO %s; then restart the node", consequence, err, grant, s.role)
	case refusedFor(err, classBadStatement, classNotSupported, codeNotInThisState):
		text = fmt.Sprintf("%s, because the server lacks a feature of PostgreSQL (%v)", consequence, err)
	default:
		return err
	}
	s.warn(ctx, consequence, text)
	return nil
}

// Warnings describes the checks that the store cannot make, and how to turn them on. It does not block.
func (s *Store) Warnings() []string {
	s.skipped.mu.Lock()
	defer s.skipped.mu.Unlock()
	return slices.Sorted(maps.Values(s.skipped.byCheck))
}

// Warnings is like [Store.Warnings] for all servers.
func (s *Spread) Warnings() (all []string) {
	for _, v := range s.view.Load().servers {
		for _, text := range v.warnings() {
			all = append(all, fmt.Sprintf("server %s: %s", v.name, text))
		}
	}
	return all
}

func (v *server) warnings() []string {
	if store := v.store.Load(); store != nil {
		return store.Warnings()
	}
	return nil
}
