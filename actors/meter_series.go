package actors

import (
	"math/bits"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/stats"
	"github.com/quern-io/quern/internal/kind"
)

// seriesSamplesPerSecond is the number of runs per second that are timed in each series. Every series
// has its own sampler, so a busy method does not crowd out a rare one.
const seriesSamplesPerSecond = 200

// Each handler has one slot for each source of its runs.
const (
	slotCall = iota // also the slot of a refusal, and of a task's result
	slotMessage
	slotReminder
	slots
	slotAttempt = slotMessage
)

// These are the values of the label "source".
const (
	sourceCall     = "call"
	sourceMessage  = "message"
	sourceReminder = "reminder"
	sourceRefusal  = "refusal"
	sourceResult   = "result"
	sourceTask     = "task"
)

// sources holds the source of each slot, by the handler's role. An empty source marks an unused slot.
var sources = [...][slots]string{
	kind.RoleMethod:  {sourceCall, sourceMessage, sourceReminder},
	kind.RoleRefusal: {sourceRefusal},
	kind.RoleTask:    {sourceResult, sourceTask},
}

const (
	outcomeOK = iota
	outcomeRefused
	outcomeFailed
	outcomes
)

var outcomeNames = [outcomes]string{"ok", "refused", "failed"}

// The upper bounds of the buckets for state sizes are 64 bytes, 256 bytes and so on, up to 1 MiB. A
// last bucket has no bound.
const (
	smallestSizeBits = 6
	sizeBuckets      = 9
)

func sizeBucket(bytes int) int {
	return min(bits.Len(uint(bytes-1)>>smallestSizeBits)+1, 2*sizeBuckets-1) / 2
}

// methods holds the node's measurements of the handlers of user-defined kinds.
//
// Each shard has its own array of counters. The array starts with one counter for each series and
// outcome. For each measured kind, the buckets of its state sizes and the sum of those sizes follow.
type methods struct {
	series   []series
	kinds    []measuredKind // indexed like Runtime.kinds
	counters int            // the length of a shard's array of counters
	ticked   time.Duration  // only the sweeper uses this field

	mu sync.Mutex // guards the fields below
	// Recent figures are the differences from the older snapshot. See methods.tick.
	older, newer *snapshot
}

// measuredKind locates the measurements of a kind. It is zero if the kind is not measured.
type measuredKind struct {
	name               string
	firstSeries, count int // the kind's range in methods.series
	firstSize          int // the index of the kind's first size bucket among the counters
}

// series stands for the runs of one handler that have the same source.
type series struct {
	index    int // in methods.series
	source   string
	sampler  stats.Sampler
	kind     string
	method   string
	slow     bool
	spanName string

	mu    sync.Mutex // guards the field times, and serializes the sampler's methods
	times seriesTimes
}

// seriesTimes holds the sampled durations of a series, since the node started.
type seriesTimes struct{ handler, reply durations }

// durations is a histogram together with the sum of its values.
type durations struct {
	counts  stats.Histogram
	seconds float64
}

func (d *durations) add(took time.Duration, weight float64) {
	d.counts.Add(took, weight)
	d.seconds += weight * took.Seconds()
}

func (ms *methods) init(kinds []kindInfo) {
	ms.kinds = make([]measuredKind, len(kinds))
	var all []kind.Handler
	for i := range kinds {
		if k, ok := kinds[i].kind.(kind.Measured); ok {
			handlers := k.Handlers()
			ms.kinds[i] = measuredKind{name: handlers[0].Kind, firstSeries: len(all) * slots, count: len(handlers) * slots}
			all = append(all, handlers...)
		}
	}
	ms.series = make([]series, len(all)*slots)
	for i := range ms.series {
		h, of := all[i/slots], &ms.series[i]
		of.index, of.kind, of.method, of.source = i, h.Kind, h.Name, sources[h.Role][i%slots]
		of.slow = h.Slow || of.source == sourceTask
		if of.spanName = "handle " + h.Kind + "/" + h.Name; of.source == sourceTask {
			of.spanName = "task " + h.Kind + "/" + h.Name
		}
	}
	ms.counters = len(ms.series) * outcomes
	for i := range ms.kinds {
		if k := &ms.kinds[i]; k.count > 0 {
			k.firstSize = ms.counters
			ms.counters += sizeBuckets + 1
		}
	}
	ms.ticked = time.Since(clockOrigin)
	ms.older = ms.snapshot(nil, ms.ticked)
	ms.newer = ms.older
}

// locate tells a shard's table of grains where the measurements of its kind are.
func (ms *methods) locate(kindIndex int, of *kindGrains) {
	k := &ms.kinds[kindIndex]
	of.firstSeries, of.firstSize = int32(k.firstSeries), int32(k.firstSize)
}

// attempts returns the series of a task's attempts, or nil if the kind is not measured.
func (ms *methods) attempts(kindIndex int, task string) *series {
	k := &ms.kinds[kindIndex]
	for i := k.firstSeries + slotAttempt; i < k.firstSeries+k.count; i += slots {
		if of := &ms.series[i]; of.source == sourceTask && of.method == task {
			return of
		}
	}
	return nil
}

// ran records the time that a timed run spent in its handler.
func (s *series) ran(took time.Duration, weight float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sampler.Took(weight)
	s.times.handler.add(took, weight)
}

// replied records the time until the reply of a timed run.
func (s *series) replied(took time.Duration, weight float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.times.reply.add(took, weight)
}

// snapshot holds all measurements at one moment. It is immutable.
type snapshot struct {
	at     time.Duration // since clockOrigin
	counts []uint64      // the sums of the shards' counters
	times  []seriesTimes // indexed like methods.series
}

// snapshotEvery is the interval between the snapshots from which recent figures are computed.
const snapshotEvery = 30 * time.Second

func (ms *methods) snapshot(shards []*shard, now time.Duration) *snapshot {
	taken := &snapshot{at: now, counts: make([]uint64, ms.counters), times: make([]seriesTimes, len(ms.series))}
	for _, s := range shards {
		s.meter.addCounts(taken.counts)
	}
	for i := range ms.series {
		of := &ms.series[i]
		of.mu.Lock()
		taken.times[i] = of.times
		of.mu.Unlock()
	}
	return taken
}

// runs returns the counts of a series by outcome.
func (s *snapshot) runs(of *series) [outcomes]uint64 {
	return [outcomes]uint64(s.counts[of.index*outcomes:])
}

// tick adapts the samplers, and takes a snapshot if one is due. The sweeper calls it.
func (ms *methods) tick(shards []*shard, now time.Duration) {
	for i := range ms.series {
		of := &ms.series[i]
		of.mu.Lock()
		of.sampler.Adapt(now-ms.ticked, seriesSamplesPerSecond)
		of.mu.Unlock()
	}
	ms.ticked = now
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if now-ms.newer.at >= snapshotEvery {
		ms.older, ms.newer = ms.newer, ms.snapshot(shards, now)
	}
}
