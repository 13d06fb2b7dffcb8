package indexing

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/sys/wake"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// The sample can miss a changed function, and a shard can come from a node with another program. So each build also
// compares all stored states with their entries, once. That check loads no grain, and writes only its progress
// (proof.Check). The first difference starts a pass, during which the indexes stay in use.
//
// The comparison runs outside any grain, where no crash is contained. A page begins only when its position is durable,
// so only that page can have caused a crash. After a repeated loss, its grains are therefore visited as in a pass.

// A node verifies one page at a time, and then rests for verifyRest times as long as that took.
const verifyRest = 9

func (m *marker) unverified() bool { return !m.proof.Check.Done && hasDeclared(m.kind.Indexes()) }

// continueCheck starts the next page of the check, if one is due.
func (p *Passes) continueCheck(m *marker) {
	s := p.shard
	busy := m.verifying || m.paging || m.GetPass() != nil || !m.proofWriter.Durable()
	if busy || !m.unverified() || len(m.GetIndexes()) == 0 || s.Stopping() {
		return
	}
	if !s.MayVerify() || s.Now() < m.resumeAt {
		p.retryAfter(firstRetry)
		return
	}
	m.verifying = true
	from := m.proof.Check.Next
	suspect := !m.verified && s.LostAgain()
	p.goUntilSuccess(func(ctx context.Context) error {
		// A visit would hide the differences from the sample. If the sample has one, it starts a pass itself.
		changed, err := p.node.compare(ctx, m.indexer)
		if err != nil || len(changed) > 0 {
			return err
		}
		if suspect {
			s.Post(func() { p.visitPage(m, from) })
			return nil
		}
		return p.verifyPage(ctx, m, from)
	})
}

// visitPage corrects the entries of a page of grains instead of comparing them.
func (p *Passes) visitPage(m *marker, from []byte) {
	m.verifying = false
	if m.paging || m.GetPass() != nil { // a pass has begun meanwhile
		return
	}
	p.startPage(m, forCheck, &storev1.Pass{Next: from, Reindexes: true})
}

// verifyPage verifies a page of states from the key of a grain on, and posts the result. It does not run in a turn.
func (p *Passes) verifyPage(ctx context.Context, m *marker, from []byte) error {
	select {
	case p.node.verifying <- struct{}{}:
		defer func() { <-p.node.verifying }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if p.shard.Ended() {
		return nil
	}
	began := time.Now()
	states, next, err := p.readStates(ctx, m.kind.Name(), from)
	if err != nil {
		return err
	}
	key, compared := p.node.cfg.Misindexed(ctx, m.kind, states)
	if key != "" {
		p.node.cfg.Log.InfoContext(ctx, "a grain has outdated index entries; indexing its shard again",
			slog.Uint64("shard", uint64(p.shard.ID())), slog.String("kind", m.kind.Name()), slog.String("key", key))
	}
	p.shard.Post(func() {
		if !compared {
			m.proof.Check.Build = "" // the next activation begins another round
		}
		p.pageVerified(m, next, key != "", nil)
		p.advance()
	})
	wake.After(verifyRest*time.Since(began), ctx.Done())
	return nil
}

// pageVerified applies the result of a page. If one of its grains is wrong, a pass corrects or reports all grains.
func (p *Passes) pageVerified(m *marker, next []byte, wrong bool, err error) {
	m.verifying = false
	switch {
	case m.proof.Check.Done: // such a pass has begun meanwhile
	case err != nil:
		m.resumeAt = p.shard.Now() + firstRetry.Milliseconds()
	case wrong:
		m.restart(true, m.GetPass().GetMigratesTo())
	default:
		m.verified = true
		m.proof.Check.Advance(next)
		m.proofWriter.Change()
	}
}

// readStates returns a page of a kind's records under the keys of their grains, and the start of the next page or nil.
func (p *Passes) readStates(ctx context.Context, name string, from []byte) (states []storage.Record, next []byte, err error) {
	prefix := record.AppendStateKey(nil, name, "")
	size := 0
	err = host.Scan(ctx, p.shard, slices.Concat(prefix, from), record.PrefixEnd(prefix), func(key, value []byte) bool {
		if len(states) == pageKeys || size >= pageBytes {
			next = bytes.Clone(key[len(prefix):])
			return false
		}
		size += len(value)
		states = append(states, storage.Record{Key: bytes.Clone(key[len(prefix):]), Value: bytes.Clone(value)})
		return true
	})
	return states, next, err
}
