package indexing

import (
	"bytes"
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

// The sample can miss a changed function, and a shard can come from a node with another program. So each activation
// also compares all stored states with their entries. That loads no grain, and writes nothing. The first difference
// starts a pass, during which the indexes stay in use.
//
// The comparison runs outside any grain, where no crash is contained. So after a repeated loss, a pass takes its place.

// A node verifies one page at a time, and then rests for verifyRest times as long as that took.
const verifyRest = 9

// startVerifying starts that comparison if it is due, and no pass is in progress.
func (p *Passes) startVerifying(m *marker) {
	if !m.unverified || m.GetPass() != nil || p.shard.Stopping() {
		return
	}
	if !p.shard.MayVerify() {
		p.retryAfter(firstRetry)
		return
	}
	m.unverified = false
	lostAgain := p.shard.LostAgain()
	from := record.AppendStateKey(nil, m.kind.Name(), "")
	p.goUntilSuccess(func(ctx context.Context) error {
		// A pass would hide the differences from the sample. If the sample has one, it starts a pass itself.
		changed, err := p.node.compare(ctx, m.indexer)
		if err != nil || len(changed) > 0 {
			return err
		}
		if lostAgain {
			p.shard.Post(func() { p.reindex(m) })
			return nil
		}
		for err == nil && from != nil {
			from, err = p.verifyPage(ctx, m, from)
		}
		return err
	})
}

// verifyPage verifies the states from a key on. It returns the key at which to continue, also with an error, or nil if
// there is no more to do. It does not run in a turn.
func (p *Passes) verifyPage(ctx context.Context, m *marker, from []byte) ([]byte, error) {
	select {
	case p.node.verifying <- struct{}{}:
		defer func() { <-p.node.verifying }()
	case <-ctx.Done():
		return from, ctx.Err()
	}
	if p.shard.Ended() {
		return nil, nil
	}
	began := time.Now()
	states, next, err := p.readStates(ctx, m.kind.Name(), from)
	if err != nil {
		return from, err
	}
	if key := p.node.cfg.Misindexed(ctx, m.kind, states); key != "" {
		p.node.cfg.Log.InfoContext(ctx, "a grain has outdated index entries; indexing its shard again",
			slog.Uint64("shard", uint64(p.shard.ID())), slog.String("kind", m.kind.Name()), slog.String("key", key))
		p.shard.Post(func() { p.reindex(m) })
		return nil, nil
	}
	wake.After(verifyRest*time.Since(began), ctx.Done())
	return next, nil
}

// readStates returns a page of a kind's records under the keys of their grains, and the start of the next page or nil.
func (p *Passes) readStates(ctx context.Context, name string, from []byte) (states []storage.Record, next []byte, err error) {
	prefix := record.AppendStateKey(nil, name, "")
	size := 0
	err = host.Scan(ctx, p.shard, from, record.PrefixEnd(prefix), func(key, value []byte) bool {
		if len(states) == pageKeys || size >= pageBytes {
			next = bytes.Clone(key)
			return false
		}
		size += len(value)
		states = append(states, storage.Record{Key: bytes.Clone(key[len(prefix):]), Value: bytes.Clone(value)})
		return true
	})
	return states, next, err
}

// reindex starts a pass that corrects all entries.
func (p *Passes) reindex(m *marker) {
	m.restart(true, m.GetPass().GetMigratesTo())
	p.advance()
}
