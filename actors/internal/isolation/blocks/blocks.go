// Package blocks keeps the grains and methods that operators have blocked in one shard.
//
// The blocks are one record of the shard, so they apply to every later owner. The block of a grain is in
// that grain's shard, and the block of a method is in all shards. The record is read together with the first
// grains of an activation, so no handler can run before the blocks are known.
//
// If the record is damaged, anything may have been blocked. The shard then has the block record.Unknown, which
// refuses all handlers and all writes. It stays while operators repeat their blocks, until they say whether the
// cluster is read-only.
package blocks

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
)

// Limit is the maximum number of blocks in a shard.
const Limit = 1000

// Set has the blocks of one activation. Its maps never change.
type Set struct {
	shard   host.Shard
	changed func()
	// current is in effect, and is nil until the record has been read. Any goroutine may read the field.
	current atomic.Pointer[record.Blocks]
	// The store has the blocks stored, and the commit in flight writes the blocks committing, unless that is nil.
	stored, committing record.Blocks
	dirty              bool // the next commit writes the current blocks
}

// Init prepares an empty Set. The function changed is called whenever other blocks are in effect.
func (s *Set) Init(shard host.Shard, changed func()) {
	s.shard = shard
	s.changed = changed
}

// Current returns the blocks that are in effect, which must not be changed. Any goroutine may call it.
func (s *Set) Current() record.Blocks {
	if current := s.current.Load(); current != nil {
		return *current
	}
	return nil
}

// Has reports whether a block is in effect. Any goroutine may call it.
func (s *Set) Has(b record.Block) bool {
	_, found := s.Current()[b]
	return found
}

const damageText = `the record of this shard's blocks is damaged; see "quern top"`

var (
	errReadOnly = tag.ReadOnly.On(failure.New(failure.ReadOnly,
		`%s; it accepts writes again after "quern cluster read-only off"`, readOnlyText).After(time.Second))
	errWriteUnknown = failure.New(failure.ReadOnly, damageText).After(time.Second)
	errRunUnknown   = failure.Wrap(kind.ErrNotAdmitted, failure.Denied, damageText)
)

// WriteRefusal returns READ_ONLY if the shard must refuse all writes, and nil otherwise.
func (s *Set) WriteRefusal() error {
	switch {
	case s.Has(record.Unknown):
		return errWriteUnknown
	case s.Has(record.ReadOnly):
		return errReadOnly
	default:
		return nil
	}
}

func (s *Set) apply(all record.Blocks) {
	s.current.Store(&all)
	s.changed()
}

// Loaded reports whether the stored blocks have been read.
func (s *Set) Loaded() bool { return s.current.Load() != nil }

// Load is a read of the stored blocks.
type Load struct {
	shard host.Shard
	found record.Blocks // nil unless the read has succeeded
}

// NextLoad returns the read that the shard's next load must include, or nil.
func (s *Set) NextLoad() *Load {
	if s.Loaded() {
		return nil
	}
	return &Load{shard: s.shard}
}

// Read reads the blocks from the store. It must not run in a turn. It fails with STORE_UNAVAILABLE.
func (l *Load) Read(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	found := record.Blocks{}
	var broken error
	err := l.shard.Records().Read(ctx, l.shard.ID(), [][]byte{{record.TableBlocks}}, func(_ int, value []byte) {
		found, broken = record.DecodeBlocks(value)
	})
	if err != nil {
		return host.Unreadable(err)
	}
	if broken != nil {
		l.shard.Log().ErrorContext(ctx, "the record of a shard's blocks is damaged; refusing all handlers and writes", slog.Any("shard", l.shard.ID()))
		found = record.Blocks{record.Unknown: 0}
	}
	l.found = found
	return nil
}

// Install takes the result of a read, which may be nil or may have failed.
func (s *Set) Install(l *Load) {
	if l != nil && l.found != nil && !s.Loaded() {
		s.stored = l.found
		s.apply(l.found)
	}
}

// Change adds or removes a block. The next commit writes the blocks even if they are the same. They must be
// loaded. Change fails with LIMIT if the shard has too many.
func (s *Set) Change(b record.Block, blocked bool) error {
	next := maps.Clone(s.Current())
	if b == record.ReadOnly {
		delete(next, record.Unknown)
	}
	if !blocked {
		delete(next, b)
	} else if _, known := next[b]; !known {
		if len(next) >= Limit && b != record.ReadOnly {
			return failure.New(failure.Limit, "too many blocks in shard %d: limit %d; block a method instead of single grains", s.shard.ID(), Limit)
		}
		next[b] = s.shard.Now()
	}
	s.dirty = true
	s.apply(next)
	return nil
}

// Changed reports whether the blocks need a commit.
func (s *Set) Changed() bool { return s.dirty }

// Encode adds the changes to a commit.
func (s *Set) Encode(b *commit.Buffer) {
	if !s.dirty {
		return
	}
	s.dirty = false
	s.committing = s.Current()
	start := len(b.Arena)
	b.Arena = s.committing.Append(append(b.Arena, record.TableBlocks))
	b.Add(start, start+1, len(s.committing) == 0)
}

// Committed is called when the commit in flight is durable.
func (s *Set) Committed() {
	if s.committing != nil {
		s.stored, s.committing = s.committing, nil
	}
}

// Rollback returns to the stored blocks.
func (s *Set) Rollback() {
	if s.dirty || s.committing != nil {
		s.dirty, s.committing = false, nil
		s.apply(s.stored)
	}
}

// Refusal returns DENIED with the cause kind.ErrNotAdmitted if a handler is blocked on a grain, and nil
// otherwise. The argument names all three, and name is the current name of the kind.
func Refusal(all record.Blocks, name string, run record.Block) error {
	if _, unknown := all[record.Unknown]; unknown {
		return errRunUnknown
	}
	for _, b := range [...]record.Block{{Kind: run.Kind, Key: run.Key}, {Kind: run.Kind, Method: run.Method}, run} {
		if _, blocked := all[b]; blocked {
			return tag.Blocked.On(failure.Wrap(kind.ErrNotAdmitted, failure.Denied,
				"%s: %s/%s may not run on %s; see quern grain blocks", blockedText, name, run.Method, run.Key))
		}
	}
	return nil
}

// blockedText is a stored format: all releases write it into the records of blocked messages, and look for it there.
const blockedText = "blocked by an operator"

// Caused reports whether a stored failure of a message is the text of a [Refusal].
func Caused(failed string) bool {
	rest, denied := strings.CutPrefix(failed, failure.Denied.String())
	return denied && strings.HasPrefix(rest, ": "+blockedText)
}

// readOnlyText must not change, because the nodes of other releases look for it; see Quoted.
const readOnlyText = "an operator has made the cluster read-only"

// Quoted reports whether a text quotes the error of a block or of read-only mode, with its reason. Nothing else is
// left of that error if a task calls through its own client, and then panics, times out or does not wrap the error.
func Quoted(text string) bool {
	return strings.Contains(text, failure.Denied.String()+": "+blockedText) ||
		strings.Contains(text, failure.ReadOnly.String()+": "+readOnlyText)
}
