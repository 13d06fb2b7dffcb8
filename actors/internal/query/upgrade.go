package query

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// comparisonReadTimeout limits the read of one page of states in [Scanner.KeptIndexes].
const comparisonReadTimeout = 30 * time.Second

// KeptIndexes finds the indexes whose values an upgrade of the state leaves as they are. It converts every state
// that is still indexed by an earlier version, and compares the entries. The result maps each such index to that
// version, and must not be modified. From then on, the scanner's queries also use the shards that have that version.
func (s *Scanner) KeptIndexes(ctx context.Context, k kind.Indexer) (map[kind.Index]uint32, error) {
	marked, err := s.readMarkers(ctx, k.Name(), s.allShards())
	if err != nil {
		return nil, err
	}
	c := &upgradeComparison{kind: k, kept: make(map[kind.Index]uint32), evident: make(map[kind.Index]bool)}
	uncompared := make([]bool, s.Shards)
	for _, index := range k.Indexes() {
		earlier := marked.earlierVersion(index)
		if earlier == 0 && !marked.hasEarlier(index) {
			continue
		}
		c.kept[index] = earlier
		c.names = append(c.names, index.Name)
		for shard, m := range marked {
			if earlier != 0 && record.FindMarked(m, index).GetSameAs() == earlier {
				c.evident[index] = true
			} else {
				uncompared[shard] = true
			}
		}
	}
	err = s.eachShard(func(shard uint32) error {
		if !uncompared[shard] {
			return nil
		}
		return s.compareShard(ctx, c, shard)
	})
	if err != nil {
		return nil, err
	}
	// Another node may have found a difference, and corrected it before this scan got there.
	if marked, err = s.readMarkers(ctx, k.Name(), s.allShards()); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	empty := slices.DeleteFunc(slices.Collect(maps.Keys(c.kept)), func(index kind.Index) bool { return c.evident[index] })
	s.memoOf(k.Name()).empty.Store(&empty)
	kept := maps.Clone(c.kept)
	maps.DeleteFunc(kept, func(index kind.Index, earlier uint32) bool {
		return !c.evident[index] || marked.earlierVersion(index) != earlier
	})
	s.memoOf(k.Name()).kept.Store(&kept)
	return kept, nil
}

// earlierVersion returns the earlier version in which an index is or was complete in every shard. It returns 0 if
// there is none, or if a shard has given up that version's entries.
func (ms markers) earlierVersion(index kind.Index) (earlier uint32) {
	for _, m := range ms {
		var version uint32
		switch marked := record.FindMarked(m, index); {
		case marked.GetVersion() == index.Version:
			version = cmp.Or(marked.GetUpgradedFrom(), marked.GetSameAs())
		case marked.GetVersion() < index.Version && marked.GetBuilt() != 0:
			version = marked.GetVersion()
		}
		if version == 0 || (earlier != 0 && version != earlier) {
			return 0
		}
		earlier = version
	}
	return earlier
}

// hasEarlier reports whether any shard has an index in an earlier version.
func (ms markers) hasEarlier(index kind.Index) bool {
	return slices.ContainsFunc(ms, func(m *storev1.Marker) bool {
		marked := record.FindMarked(m, index)
		return marked != nil && marked.GetVersion() < index.Version
	})
}

// emptyInAllVersions reports whether an index is complete in some version in each of the given shards, and has no entries
// there. A query then has a result even though the versions may give different meanings to a value.
func (s *Scanner) emptyInAllVersions(ctx context.Context, name string, index kind.Index, shards []uint32, ms markers) (bool, error) {
	if s.Exclusive { // the markers of another version are about to be replaced
		return false, nil
	}
	empty := s.memoOf(name).empty.Load()
	if ms.hasEarlier(index) && (empty == nil || !slices.Contains(*empty, index)) { // the upgrade may add values
		return false, nil
	}
	prefix := record.AppendIndexPrefix(nil, name, index.Name)
	probes := make([]storage.Probe, len(shards))
	for i, shard := range shards {
		if record.FindMarked(ms[shard], index).GetBuilt() == 0 {
			return false, nil
		}
		probes[i] = storage.Probe{Shard: shard, From: prefix, To: record.PrefixEnd(prefix), Limit: 1}
	}
	var found atomic.Bool
	if err := s.survey(ctx, probes, func(int, []byte, []byte) { found.Store(true) }); err != nil || found.Load() {
		return false, err
	}
	after, err := s.readMarkers(ctx, name, shards)
	if err != nil {
		return false, err
	}
	rebuilt := func(shard uint32) bool {
		return record.FindMarked(after[shard], index).GetBuilt() != record.FindMarked(ms[shard], index).GetBuilt()
	}
	return !slices.ContainsFunc(shards, rebuilt), nil
}

// upgradeComparison is a call of KeptIndexes.
type upgradeComparison struct {
	kind  kind.Indexer
	names []string // of the indexes that are compared

	mu sync.Mutex
	// kept has the indexes that have shown no difference so far, and evident those for which some node has compared
	// an entry. An empty index says nothing about the values that earlier programs will write. An index with the version 0
	// cannot be kept, and is compared only to see whether it is empty.
	kept    map[kind.Index]uint32
	evident map[kind.Index]bool
}

func (c *upgradeComparison) undecided() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.kept) > 0
}

// abandon leaves all indexes to a pass, which reports a state that cannot be read.
func (c *upgradeComparison) abandon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.kept)
}

// compare compares the entries of a hit that has its whole record.
func (c *upgradeComparison) compare(h *hit) error {
	header, rest, err := record.CutHeader(h.state)
	if err != nil {
		return err
	}
	if outdated, _ := c.kind.Outdated(rest); !outdated {
		return nil
	}
	state, _ := kind.CutMark(rest)
	l, ok := listingOf(c.kind, &hit{key: h.key, state: state}, c.names)
	if !ok {
		return kind.ErrUnreadable
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for index, earlier := range c.kept {
		differs := slices.Contains(l.Failed, index.Name) || entriesDiffer(l.Entries, header.Entries, index.Name)
		c.evident[index] = c.evident[index] || lacksEntry(nil, l.Entries, index.Name)
		if differs || (earlier == 0 && c.evident[index]) {
			delete(c.kept, index)
		}
	}
	return nil
}

func (s *Scanner) compareShard(ctx context.Context, c *upgradeComparison, shard uint32) error {
	prefix := record.AppendStateKey(nil, c.kind.Name(), "")
	for from := prefix; from != nil && c.undecided(); {
		hits, next, err := s.readPossibleStates(ctx, shard, prefix, from)
		if err != nil {
			return err
		}
		if s.eachState(ctx, c.kind.Name(), hits, c.compare) != nil {
			c.abandon()
		}
		from = next
	}
	return ctx.Err()
}

// readPossibleStates reads a page of records, and returns the key of the next one, or nil.
func (s *Scanner) readPossibleStates(ctx context.Context, shard uint32, prefix, from []byte) (hits []*hit, next []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, comparisonReadTimeout)
	defer cancel()
	size := 0
	err := s.Records.Scan(ctx, shard, from, record.PrefixEnd(prefix), func(key, value []byte) bool {
		if size >= hitBytes {
			next = slices.Clone(key)
			return false
		}
		size += len(key) + len(value)
		hits = appendPossibleStates(hits, string(key[len(prefix):]), bytes.Clone(value))
		return true
	})
	return hits, next, err
}

// appendPossibleStates appends a hit that keeps the record of a grain. A held grain has a second hit, with the record
// that it gets if its transaction commits.
func appendPossibleStates(hits []*hit, key string, stored []byte) []*hit {
	hits = append(hits, &hit{key: key, state: stored})
	if hold, _ := record.HoldOf(stored); hold != nil { // the grain's calls report a malformed hold
		hits = append(hits, &hit{key: key, state: record.EndHold(bytes.Clone(stored), hold.GetEffects())})
	}
	return hits
}
