package telemetry

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// seriesSamplesPerSecond is the number of runs per second that are timed in each series. Every series
// has its own sampler, so a busy method does not crowd out a rare one.
const seriesSamplesPerSecond = 200

// Each handler has one slot for each source of its runs.
const (
	SlotCall = iota // also the slot of a refusal, and of a task's result
	SlotMessage
	SlotReminder
	slots
	slotAttempt = SlotMessage
)

// These are the values of the label "source".
const (
	SourceCall     = "call"
	sourceMessage  = "message"
	SourceReminder = "reminder"
	sourceRefusal  = "refusal"
	sourceResult   = "result"
	sourceTask     = "task"
)

// sources holds the source of each slot, by the handler's role. An empty source marks an unused slot.
var sources = [...][slots]string{
	kind.RoleMethod:  {SourceCall, sourceMessage, SourceReminder},
	kind.RoleRefusal: {sourceRefusal},
	kind.RoleTask:    {sourceResult, sourceTask},
}

// These are the outcomes of a run.
const (
	OutcomeOK = iota
	OutcomeRefused
	OutcomeFailed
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

// Methods holds the node's measurements of the handlers of user-defined kinds.
//
// Each shard has its own array of counters. The array starts with one counter for each series and
// outcome. For each measured kind, the buckets of its state sizes and the sum of those sizes follow.
type Methods struct {
	series   []Series
	kinds    []measuredKind // indexed like the argument of Init
	shards   []*Counts
	counters int           // the length of a shard's array of counters
	ticked   time.Duration // only the sweeper uses this field

	mu sync.Mutex // protects the fields below
	// Most figures are computed from the window recent, and the current rates from the window current.
	recent, current window
}

// measuredKind locates the measurements of a kind. It is zero if the kind is not measured.
type measuredKind struct {
	name               string
	firstSeries, count int // the kind's range in Methods.series
	firstSize          int // the index of the kind's first size bucket among the counters
}

// Series stands for the runs of one handler that have the same source.
type Series struct {
	index     int // in Methods.series
	KindIndex int
	Source    string
	Sampler   Sampler
	Kind      string
	Method    string
	Slow      bool
	SpanName  string

	mu    sync.Mutex // protects the field times, and serializes the sampler's methods
	times seriesTimes
}

// seriesTimes holds the sampled durations of a series, since the node started.
type seriesTimes struct{ handler, reply durations }

// durations is a histogram together with the sum of its values.
type durations struct {
	counts  Histogram
	seconds float64
}

func (d *durations) add(took time.Duration, weight float64) {
	d.counts.Add(took, weight)
	d.seconds += weight * took.Seconds()
}

// Init prepares the series of the kinds. All times are offsets from one origin, which the caller chooses.
func (ms *Methods) Init(kinds []kind.Kind, now time.Duration) {
	ms.kinds = make([]measuredKind, len(kinds))
	var all []kind.Handler
	for i := range kinds {
		if k, ok := kinds[i].(kind.Measured); ok {
			handlers := k.Handlers()
			ms.kinds[i] = measuredKind{name: handlers[0].Kind, firstSeries: len(all) * slots, count: len(handlers) * slots}
			all = append(all, handlers...)
		}
	}
	ms.series = make([]Series, len(all)*slots)
	for i := range ms.series {
		h, of := all[i/slots], &ms.series[i]
		of.index = i
		of.Kind = h.Kind
		of.Method = h.Name
		of.Source = sources[h.Role][i%slots]
		of.Slow = h.Slow || of.Source == sourceTask
		of.SpanName = "handle " + h.Kind + "/" + h.Name
		if of.Source == sourceTask {
			of.SpanName = "task " + h.Kind + "/" + h.Name
		}
	}
	ms.counters = len(ms.series) * outcomes
	for i := range ms.kinds {
		if k := &ms.kinds[i]; k.count > 0 {
			for j := range k.count {
				ms.series[k.firstSeries+j].KindIndex = i
			}
			k.firstSize = ms.counters
			ms.counters += sizeBuckets + 1
		}
	}
	ms.ticked = now
	first := ms.snapshot(now)
	ms.recent = window{every: snapshotEvery, older: first, newer: first}
	ms.current = window{every: currentEvery, older: first, newer: first}
}

// Locate returns the index of a kind's first series, and of the first counter of its state sizes.
func (ms *Methods) Locate(kindIndex int) (firstSeries, firstSize int32) {
	k := &ms.kinds[kindIndex]
	return int32(k.firstSeries), int32(k.firstSize)
}

// Series returns the series of a slot of a kind's handler.
func (ms *Methods) Series(firstSeries, handler, slot int) *Series {
	return &ms.series[firstSeries+handler*slots+slot]
}

// Attempts returns the series of a task's attempts, or nil if the kind is not measured.
func (ms *Methods) Attempts(kindIndex int, task string) *Series {
	k := &ms.kinds[kindIndex]
	for i := k.firstSeries + slotAttempt; i < k.firstSeries+k.count; i += slots {
		if of := &ms.series[i]; of.Source == sourceTask && of.Method == task {
			return of
		}
	}
	return nil
}

// Ran records the time that a timed run spent in its handler.
func (s *Series) Ran(took time.Duration, weight float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Sampler.Took(weight)
	s.times.handler.add(took, weight)
}

// Replied records the time until the reply of a timed run.
func (s *Series) Replied(took time.Duration, weight float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.times.reply.add(took, weight)
}

// Counts holds the counters of one shard. Only that shard may call its methods.
type Counts struct {
	own       []kind.Count // nil until the first count; the layout is described at [Methods]
	length    int
	published atomic.Pointer[[]kind.Count] // own, for other goroutines
}

// Register includes a shard in the reports. It must not be called once they have begun.
func (ms *Methods) Register(c *Counts) {
	c.length = ms.counters
	ms.shards = append(ms.shards, c)
}

// AddRun counts a run.
func (c *Counts) AddRun(of *Series, outcome int) { c.add(of.index*outcomes+outcome, 1) }

// AddState counts a state that is added to a commit. [Methods.Locate] returns firstSize.
func (c *Counts) AddState(firstSize int32, bytes int) {
	if at := int(firstSize); at != 0 && bytes > 0 {
		c.add(at+sizeBucket(bytes), 1)
		c.add(at+sizeBuckets, uint64(bytes))
	}
}

func (c *Counts) add(index int, n uint64) {
	if c.own == nil {
		c.own = make([]kind.Count, c.length)
		c.published.Store(&c.own)
	}
	c.own[index].Add(n)
}

// snapshot holds all measurements at one moment. It is immutable.
type snapshot struct {
	at     time.Duration
	counts []uint64      // the sums of the shards' counters
	times  []seriesTimes // indexed like Methods.series
}

// These are the intervals between the snapshots from which recent figures, and current rates, are computed.
const (
	snapshotEvery = 30 * time.Second
	currentEvery  = 2 * time.Second
)

// A window holds the two latest of the snapshots that are taken at an interval. Figures are the differences from the
// older one, so they cover between one and two intervals.
type window struct {
	every        time.Duration
	older, newer *snapshot
}

func (ms *Methods) snapshot(now time.Duration) *snapshot {
	taken := &snapshot{at: now, counts: make([]uint64, ms.counters), times: make([]seriesTimes, len(ms.series))}
	for _, shard := range ms.shards {
		if counts := shard.published.Load(); counts != nil {
			for i := range *counts {
				taken.counts[i] += (*counts)[i].Load()
			}
		}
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
func (s *snapshot) runs(of *Series) [outcomes]uint64 {
	return [outcomes]uint64(s.counts[of.index*outcomes:])
}

// total returns the number of a series' runs.
func (s *snapshot) total(of *Series) uint64 {
	runs := s.runs(of)
	return runs[OutcomeOK] + runs[OutcomeRefused] + runs[OutcomeFailed]
}

// Tick adapts the samplers, and takes a snapshot if one is due. The sweeper calls it.
func (ms *Methods) Tick(now time.Duration) {
	for i := range ms.series {
		of := &ms.series[i]
		of.mu.Lock()
		of.Sampler.Adapt(now-ms.ticked, seriesSamplesPerSecond)
		of.mu.Unlock()
	}
	ms.ticked = now
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, w := range []*window{&ms.recent, &ms.current} {
		if now-w.newer.at >= w.every {
			w.older, w.newer = w.newer, ms.snapshot(now)
		}
	}
}
