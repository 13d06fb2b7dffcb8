package live

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
)

var (
	errKeyWatched   = failure.New(failure.Overloaded, "too many watchers on this key").After(time.Second)
	errShardWatched = failure.New(failure.Overloaded, "too many watchers on this key's shard").After(time.Second)
)

// TopicTable finds the topics of one kind by their keys. Only a Topics changes it. It is nil while it has had no topic.
type TopicTable map[string]*Topic

// TopicsConfig configures a Topics.
type TopicsConfig struct {
	Notifier *Notifier
	// PerKey and PerShard limit the number of watchers.
	PerKey, PerShard int
	// Withholds makes each event wait for [Topics.Release], because the shard must first check its lease.
	Withholds bool
}

// Topics has the topics of one activation. Only the shard's turn may use it.
type Topics struct {
	cfg      TopicsConfig
	watchers int
	tables   []*TopicTable // those that are not nil

	committing []pending // the events of the commit in flight
	withheld   []pending
}

type pending struct {
	topic *Topic
	event *invoke.Event
}

// Init prepares an empty set.
func (s *Topics) Init(cfg TopicsConfig) { s.cfg = cfg }

// Watchers returns the number of watchers.
func (s *Topics) Watchers() int { return s.watchers }

// Add counts a new watcher of a key, and returns the key's topic. It fails with OVERLOADED at a limit.
func (s *Topics) Add(table *TopicTable, key string) (*Topic, error) {
	t := (*table)[key]
	if s.watchers >= s.cfg.PerShard {
		return nil, errShardWatched
	}
	if t != nil && t.watchers >= s.cfg.PerKey {
		return nil, errKeyWatched
	}
	if *table == nil {
		*table = make(TopicTable)
		s.tables = append(s.tables, table)
	}
	if t == nil {
		t = &Topic{table: *table, key: key}
		t.changed.Store(new(make(chan struct{})))
		t.table[key] = t
	}
	t.watchers++
	s.watchers++
	return t, nil
}

// Remove reverses Add, unless the topic has ended. It reports whether it has removed the topic too, because no
// watcher remains.
func (s *Topics) Remove(t *Topic) bool {
	if t.Ended() != nil {
		return false
	}
	t.watchers--
	s.watchers--
	if t.watchers == 0 {
		delete(t.table, t.key)
	}
	return t.watchers == 0
}

// Encode keeps an event until the commit that is starting has ended.
func (s *Topics) Encode(t *Topic, e *invoke.Event) {
	s.committing = append(s.committing, pending{t, e})
}

// Committing reports whether any event waits for a commit.
func (s *Topics) Committing() bool { return len(s.committing) > 0 }

// Committed publishes the events of the commit that has become durable.
func (s *Topics) Committed() {
	for _, p := range s.committing {
		s.Publish(p.topic, p.event)
	}
	s.Rollback()
}

// Rollback drops the events of the commit that has ended.
func (s *Topics) Rollback() {
	clear(s.committing)
	s.committing = s.committing[:0]
}

// Publish replaces a topic's event; but see [TopicsConfig.Withholds].
func (s *Topics) Publish(t *Topic, e *invoke.Event) {
	if s.cfg.Withholds {
		s.withheld = append(s.withheld, pending{t, e})
	} else {
		s.store(t, e)
	}
}

func (s *Topics) store(t *Topic, e *invoke.Event) {
	t.event.Store(e)
	s.cfg.Notifier.enqueue(t)
}

// Withholding reports whether any event waits for Release.
func (s *Topics) Withholding() bool { return len(s.withheld) > 0 }

// Release publishes the events that were withheld.
func (s *Topics) Release() {
	for i, p := range s.withheld {
		s.store(p.topic, p.event)
		s.withheld[i] = pending{}
	}
	s.withheld = s.withheld[:0]
}

// End ends all watches with an error, and drops the events that have not been published. New watchers may be added
// afterwards.
func (s *Topics) End(reason *failure.Error) {
	for _, table := range s.tables {
		for _, t := range *table {
			t.ended.Store(reason)
			s.cfg.Notifier.enqueue(t)
		}
		*table = nil
	}
	*s = Topics{cfg: s.cfg}
}
