package messaging

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/workers"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// MaxListed is the maximum number of grains that a report lists.
	MaxListed = 1000
	// surveyTimeout is how long a report waits for shards whose survey is not finished.
	surveyTimeout = 500 * time.Millisecond
	// A node names at most namedInboxes inboxes of a shard, and namedBytes of their keys in total.
	namedInboxes = 256
	namedBytes   = 1 << 20
)

// MonitorConfig configures a Monitor.
type MonitorConfig struct {
	Shards int
	// HasInboxes is set if the node serves a user-defined kind. Otherwise it needs no surveys.
	HasInboxes bool
	// Paused reports whether the shards start with their grains paused. Any goroutine may call it.
	Paused func() bool
	// Dropped names the kinds that the program has dropped.
	Dropped []string
	Log     *slog.Logger
}

// Monitor holds the tables of all shards. Its methods may be called concurrently.
type Monitor struct {
	cfg        MonitorConfig
	tables     []atomic.Pointer[FailedMessages] // of each shard's current activation
	pending    chan struct{}                    // signals that a survey is pending
	overdueLog overdueLog
	logs       host.LogQuotas
}

// Log returns the logger for one line about an event that an outage could cause for every message to a method.
func (n *Monitor) Log(event, kind, method string) *slog.Logger {
	return n.logs.Limit(host.LogTopic{Event: event, Kind: kind, Method: method}, n.cfg.Log)
}

// NewMonitor returns a Monitor. Surveys wait until Run is called.
func NewMonitor(cfg MonitorConfig) *Monitor {
	return &Monitor{cfg: cfg, tables: make([]atomic.Pointer[FailedMessages], cfg.Shards), pending: make(chan struct{}, 1)}
}

// Counts returns the number of grains that have a refused message, and the number that have a message that
// keeps failing.
func (n *Monitor) Counts() (refused, failing int) {
	for i := range n.tables {
		t := n.tables[i].Load()
		t.mu.Lock()
		refused += t.refused
		failing += t.failing
		t.mu.Unlock()
	}
	return refused, failing
}

// Report adds the counts of all shards to a report, and the grains with the most recent failures.
func (n *Monitor) Report(ctx context.Context, out *quernv1.NodeActivity) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	var latest []entry
	for i := range n.tables {
		t := n.tables[i].Load()
		if v := t.pendingSurvey(); v != nil && !workers.Receive(ctx, v.done) {
			out.UncountedShards++
		}
		t.mu.Lock()
		out.TroubledGrains += uint64(len(t.grains))
		for grain, s := range t.grains {
			latest = append(latest, entry{s, grain})
			if len(latest) >= 4*MaxListed { // bounds the memory
				latest = mostRecent(latest)
			}
		}
		t.mu.Unlock()
	}
	refused, failing := n.Counts()
	out.RefusedGrains = uint64(refused)
	out.FailingGrains = uint64(failing)
	for _, e := range mostRecent(latest) {
		out.Troubles = append(out.Troubles, &quernv1.MessageTrouble{
			Kind: e.grain.Kind, Key: e.grain.Key, Refused: e.refused, Why: e.why, AtMs: e.at,
		})
	}
}

// mostRecent sorts the entries, latest first, and returns at most MaxListed of them.
func mostRecent(entries []entry) []entry {
	slices.SortFunc(entries, func(x, y entry) int {
		return cmp.Or(cmp.Compare(y.at, x.at), cmp.Compare(x.grain.Key, y.grain.Key), cmp.Compare(x.grain.Kind, y.grain.Kind))
	})
	return entries[:min(len(entries), MaxListed)]
}

// StuckInboxes locates the stuck messages of the shards that are serving. It omits a shard if it cannot name
// all of that shard's inboxes that have such a message.
func (n *Monitor) StuckInboxes(serving func(shard uint32) bool) (shards []*quernv1.StuckInboxes) {
	room := namedBytes
	for shard := range uint32(len(n.tables)) {
		grains, known := n.tables[shard].Load().stuckGrains(namedInboxes)
		if !known || !serving(shard) {
			continue
		}
		one := &quernv1.StuckInboxes{Shard: shard}
		size := 0
		for _, grain := range grains {
			prefix := record.AppendMailPrefix(nil, grain.Kind, grain.Key)
			one.Prefixes = append(one.Prefixes, prefix)
			size += len(prefix)
		}
		if size <= room {
			slices.SortFunc(one.GetPrefixes(), bytes.Compare)
			shards = append(shards, one)
			room -= size
		}
	}
	return shards
}
