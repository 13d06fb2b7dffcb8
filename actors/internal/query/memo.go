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
	// warned has the names of the indexes whose equal values have been logged.
	warned sync.Map
	demand demand
	// markers has the last marker of each shard, because decoding them would dominate a small query.
	markers []atomic.Pointer[decodedMarker]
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
		fresh := &memo{markers: make([]atomic.Pointer[decodedMarker], s.Shards)}
		fresh.firstHits.Store(firstHits)
		found, _ = s.memos.LoadOrStore(name, fresh)
	}
	m, _ := found.(*memo)
	return m
}

// lastMarkers returns the markers that earlier reads have found.
func (m *memo) lastMarkers() markers {
	all := make(markers, len(m.markers))
	for shard := range all {
		if last := m.markers[shard].Load(); last != nil {
			all[shard] = &last.marker
		}
	}
	return all
}

func (m *memo) forgetMarkers() {
	for shard := range m.markers {
		m.markers[shard].Store(nil)
	}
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
	return &last.marker
}
