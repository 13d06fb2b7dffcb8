package commit_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// start runs the committers of a store until the test ends, and returns n fake shards.
func start(t *testing.T, store storage.Store, n int) (*commit.Lanes, []*shard) {
	t.Helper()
	lanes := new(commit.Lanes)
	lanes.Init(commit.Config{
		Store: store, Origin: time.Now(),
		Observe: func(time.Duration, int) {},
		Go:      func(f func()) { go f() },
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { lanes.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	shards := make([]*shard, n)
	for i := range shards {
		shards[i] = &shard{t: t, id: uint32(i), lanes: lanes}
	}
	return lanes, shards
}

// shard is a source that observes the rules of the package comment.
type shard struct {
	t     *testing.T
	id    uint32
	lanes *commit.Lanes

	mu         sync.Mutex
	dirty      []write
	committing []write
	announced  bool
	busy       bool
	asked      bool // Collect has found the shard busy
	postpones  int  // the number of further calls of Collect that are postponed
	buffer     commit.Buffer
	member     commit.Member
}

type write struct {
	key     string
	verdict chan storage.Status
}

// write changes a record, and returns the channel for the verdict on that change.
func (s *shard) write(key string) <-chan storage.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := write{key: key, verdict: make(chan storage.Status, 1)}
	s.dirty = append(s.dirty, w)
	s.announce()
	return w.verdict
}

func (s *shard) announce() {
	if !s.announced && len(s.dirty) > 0 && len(s.committing) == 0 {
		s.announced = true
		s.lanes.Of(s.id).Announce(s)
	}
}

// setBusy begins or ends a long turn.
func (s *shard) setBusy(busy bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.busy = busy
	if !busy && s.asked {
		s.asked = false
		s.submit(s.lanes.Of(s.id), &s.buffer)
	}
}

func (s *shard) postpone(times int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.postpones = times
}

func (s *shard) submit(k *commit.Committer, b *commit.Buffer) {
	if s.member.Joined() {
		b = &s.buffer
	}
	first := len(b.Records)
	for _, w := range s.dirty {
		start := len(b.Arena)
		b.Arena = append(b.Arena, w.key...)
		b.Add(start, len(b.Arena), false)
	}
	s.committing = s.dirty
	s.dirty = nil
	s.announced = false
	batch := storage.Batch{Shard: s.id, Records: b.Records[first:]}
	c := commit.Commit{Source: s, Batch: batch, Calls: len(s.committing)}
	if s.member.Joined() {
		s.member.Submit(c)
	} else {
		k.Submit(c)
	}
}

func (s *shard) Collect(_ time.Duration, k *commit.Committer, shared *commit.Buffer, _ int) commit.Response {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.announced || s.asked {
		s.t.Errorf("shard %d is collected without an announcement", s.id)
	}
	if s.busy {
		s.asked = true
		return commit.Busy
	}
	if s.postpones > 0 {
		s.postpones--
		return commit.Postponed
	}
	if !s.member.Defer(s) {
		s.submit(k, shared)
	}
	return commit.Collected
}

func (s *shard) Deliver(_ time.Duration, verdict storage.Verdict) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.committing) == 0 {
		s.t.Errorf("shard %d gets a verdict without a commit", s.id)
	}
	for _, w := range s.committing {
		w.verdict <- verdict.Status
	}
	s.committing = nil
	s.member.CaughtUp()
	s.buffer.Reset()
	s.announce()
}

// done returns the verdicts of a store that has written all batches.
func done(batches []storage.Batch) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(batches))
	for i := range verdicts {
		verdicts[i].Status = storage.Done
	}
	return verdicts
}

// pass lets time pass in a bubble.
func pass(d time.Duration) { <-time.NewTimer(d).C }
