package postgres

import (
	"context"
	"errors"
)

// Loss returns an error that matches ErrBackwards if the server may have lost commits, until the loss is accepted.
func (s *Store) Loss() error { return s.objection(s.history.verdict.Load()) }

// Loss is like [Store.Loss], for any server.
func (s *Spread) Loss() error {
	for _, v := range s.view.Load().servers {
		if problem := v.problem(); errors.Is(problem, ErrBackwards) || errors.Is(problem, errUnconfirmed) {
			return problem
		}
	}
	return nil
}

// Era returns a number that changes when a loss is accepted.
func (s *Store) Era() int64 { return s.history.verdict.Load().era }

// Status is like [Spread.Status] for a store that was opened by Open.
func (s *Store) Status(ctx context.Context) (servers []ServerStatus, toMove int, err error) {
	url, _ := withoutPassword(s.options.URL)
	only := ServerStatus{Name: firstServer, URL: url, Shards: int(s.info.Shards), Planned: int(s.info.Shards)}
	if _, only.Problem = s.review(ctx, false); only.Problem == nil {
		only.Problem = s.Loss()
	}
	only.Warnings = s.Warnings()
	return []ServerStatus{only}, 0, ctx.Err()
}

// Accept is like [Spread.Accept] for a store that was opened by Open, whose shards never move.
func (s *Store) Accept(ctx context.Context, name string) (incomplete []uint32, err error) {
	if _, err := firstList("", 0).find(name); err != nil {
		return nil, err
	}
	v, err := s.review(ctx, false)
	if err != nil {
		return nil, err
	}
	if v.good() {
		return nil, nothingLost(name)
	}
	_, err = s.review(ctx, true)
	return nil, err
}
