package proof

import "github.com/quern-io/quern/actors/internal/record"

// Tasks is what a shard has proved about its task queue: each entry whose ticket is at most Through is in Tickets, or in
// a span of its class. Both lists may also describe entries that are gone. Tickets only increase, so no commit can
// contradict this proof.
type Tasks struct {
	Through uint64     `json:"through"`
	Tickets []uint64   `json:"tickets,omitempty"` // ascending
	Spans   []TaskSpan `json:"spans,omitempty"`
}

// TaskSpan has the entries of a class with After < ticket <= Last.
type TaskSpan struct {
	TaskClass

	After uint64 `json:"after"`
	Last  uint64 `json:"last"`
}

// TaskClass is the part of an entry that decides, in any program, for which slots the entry waits.
type TaskClass struct {
	Kind  string `json:"kind"`
	Task  string `json:"task,omitempty"`
	Retry bool   `json:"retry,omitempty"`
}

// TaskClassOf returns the class of an entry.
func TaskClassOf(entry record.QueuedTask) TaskClass {
	return TaskClass{Kind: entry.Kind, Task: entry.Label.Task, Retry: entry.Label.Retry}
}

// Include widens a span so that it also has the tickets of another.
func (s *TaskSpan) Include(other TaskSpan) {
	s.After = min(s.After, other.After)
	s.Last = max(s.Last, other.Last)
}
