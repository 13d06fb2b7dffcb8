package telemetry

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Indexes holds the node's measurements of queries. After Init, its methods may be called
// concurrently. A query takes far longer than a call, so each one is timed.
type Indexes struct {
	mu sync.Mutex
	// Recent figures are the differences between now and older, as in Methods.
	now, older, newer indexSnapshot
}

// IndexSeries identifies the queries that are measured together; see quernv1.IndexActivity.
type IndexSeries struct{ Kind, Index, Operation string }

type indexSnapshot struct {
	at time.Duration
	of map[IndexSeries]indexCounts
}

type indexCounts struct {
	queries, entries, results uint64
	took                      durations
}

// Init is like [Methods.Init].
func (ix *Indexes) Init(now time.Duration) {
	ix.now.of = make(map[IndexSeries]indexCounts)
	ix.older.at, ix.newer.at = now, now
}

// Add records a query.
func (ix *Indexes) Add(of IndexSeries, took time.Duration, entries int64, results int) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	c := ix.now.of[of]
	c.queries++
	c.entries += uint64(entries)
	c.results += uint64(results)
	c.took.add(took, 1)
	ix.now.of[of] = c
}

// Tick takes a snapshot if one is due.
func (ix *Indexes) Tick(now time.Duration) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	if now-ix.newer.at >= snapshotEvery {
		ix.older, ix.newer = ix.newer, indexSnapshot{now, maps.Clone(ix.now.of)}
	}
}

// Activity returns the figures of each series, in no order.
func (ix *Indexes) Activity(now time.Duration) (all []*quernv1.IndexActivity) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	seconds := max(1, (now - ix.older.at).Seconds())
	for of, c := range ix.now.of {
		then := ix.older.of[of]
		all = append(all, &quernv1.IndexActivity{
			Kind: of.Kind, Index: of.Index, Operation: of.Operation,
			Rate: float64(c.queries-then.queries) / seconds, Took: c.took.since(&then.took),
			Queries: c.queries, Entries: c.entries, Results: c.results,
		})
	}
	return all
}

// WriteMetrics is like [Methods.WriteMetrics].
func (ix *Indexes) WriteMetrics(w io.Writer) {
	byLabels := make(map[string]*indexCounts)
	ix.mu.Lock()
	for of, c := range ix.now.of {
		byLabels[fmt.Sprintf("kind=%q,index=%q,operation=%q", of.Kind, of.Index, of.Operation)] = &c
	}
	ix.mu.Unlock()
	sorted := slices.Sorted(maps.Keys(byLabels))
	for _, labels := range sorted {
		byLabels[labels].took.write(w, "quern_index_query_seconds", labels)
	}
	for _, labels := range sorted {
		fmt.Fprintf(w, "quern_index_entries_read_total{%s} %d\n", labels, byLabels[labels].entries)
	}
	for _, labels := range sorted {
		fmt.Fprintf(w, "quern_index_results_total{%s} %d\n", labels, byLabels[labels].results)
	}
}
