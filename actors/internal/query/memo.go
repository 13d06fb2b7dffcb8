package query

import (
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// memo holds what the queries of one kind learn for later queries.
type memo struct {
	// firstHits is the number of states that a query should read first.
	firstHits atomic.Int64
	// rebuilds is set if this process builds a complete index again, so that no query may rely on markers.
	rebuilds atomic.Bool
	// verifying is the number of states on which Misindexed is running the program's code.
	verifying atomic.Int32
	// kept is the result of KeptIndexes, or nil.
	kept atomic.Pointer[map[kind.Index]uint32]
	// empty has the indexes in which KeptIndexes has found no value in either version. It may be nil.
	empty atomic.Pointer[[]kind.Index]
	pages pageLimiter
	// markers has the last marker of each shard, because decoding them would dominate a small query.
	markers []atomic.Pointer[decodedMarker]
	// quiet has the latest result for each shard that had nothing for a follower of changes.
	quiet []atomic.Pointer[quietShard]
	// changes counts the changes of markers, and last is the latest result of lastMarkers.
	changes atomic.Uint64
	last    atomic.Pointer[markerSet]
}

// markerSet is a list of markers that never changes, and that many queries can share.
type markerSet struct {
	markers

	changes uint64 // of the memo before the markers were taken from it
	// everywhere has the indexes that are known to be complete in all shards, as keys.
	everywhere sync.Map
}

// complete is like markers.complete, but remembers a positive result for all shards. The set may be nil.
func (s *markerSet) complete(index kind.Index, shards []uint32) bool {
	if s == nil {
		return false
	}
	if _, known := s.everywhere.Load(index); known {
		return true
	}
	complete := s.markers.complete(index, shards)
	if complete && len(shards) == len(s.markers) {
		s.everywhere.Store(index, true)
	}
	return complete
}

type decodedMarker struct {
	record string
	kept   *map[kind.Index]uint32
	// marker is never modified. The SameAs of an earlier index that is kept is this program's version.
	marker storev1.Marker
}

func (s *Scanner) memoOf(name string) *memo {
	found, ok := s.memos.Load(name)
	if !ok {
		fresh := &memo{markers: make([]atomic.Pointer[decodedMarker], s.Shards), quiet: make([]atomic.Pointer[quietShard], s.Shards)}
		fresh.firstHits.Store(firstHits)
		found, _ = s.memos.LoadOrStore(name, fresh)
	}
	m, _ := found.(*memo)
	return m
}

// lastMarkers returns the markers that earlier reads have found.
func (m *memo) lastMarkers() *markerSet {
	changes := m.changes.Load()
	if set := m.last.Load(); set != nil && set.changes == changes {
		return set
	}
	set := &markerSet{markers: make(markers, len(m.markers)), changes: changes}
	for shard := range set.markers {
		if last := m.markers[shard].Load(); last != nil {
			set.markers[shard] = &last.marker
		}
	}
	m.last.Store(set)
	return set
}

func (m *memo) forgetMarkers() {
	for shard := range m.markers {
		m.markers[shard].Store(nil)
	}
	m.changes.Add(1)
}

// marker decodes the record of a shard's marker. It returns nil if the record is malformed.
func (m *memo) marker(shard uint32, stored []byte) *storev1.Marker {
	last := m.markers[shard].Load()
	kept := m.kept.Load()
	if last != nil && last.record == string(stored) && last.kept == kept {
		return &last.marker
	}
	last = &decodedMarker{record: string(stored), kept: kept}
	if proto.Unmarshal(stored, &last.marker) != nil {
		return nil
	}
	if kept != nil {
		for index, earlier := range *kept {
			if marked := record.FindMarked(&last.marker, index); marked.GetVersion() == earlier {
				marked.SameAs = index.Version
			}
		}
	}
	m.markers[shard].Store(last)
	m.changes.Add(1)
	return &last.marker
}
