package sim_test

import (
	"log/slog"
	"slices"
	"sync"
	"testing"

	"github.com/quern-io/quern/keyspace"
)

const (
	// suspectLogged is the log message of a handler that is delayed.
	suspectLogged = "delaying a handler that was running when processes were lost"
	// loggedSuspects is the number of suspects after which a starting shard logs no more.
	loggedSuspects = 10
)

// A suspect is a handler of one grain.
type suspect struct{ key, method string }

// suspects collects the handlers that the nodes have delayed. It is safe for concurrent use.
type suspects struct {
	shards uint32

	mu     sync.Mutex // guards logged
	logged map[shardOfProcess][]suspect
}

type shardOfProcess struct {
	process *process
	shard   uint32
}

func newSuspects(shards uint32) *suspects {
	return &suspects{shards: shards, logged: make(map[shardOfProcess][]suspect)}
}

// add takes the attributes of a line with the message suspectLogged.
func (s *suspects) add(p *process, attrs []slog.Attr) {
	values := make(map[string]string)
	for _, a := range attrs {
		values[a.Key] = a.Value.String()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	at := shardOfProcess{p, keyspace.Shard(values["key"], s.shards)}
	s.logged[at] = append(s.logged[at], suspect{values["key"], values["method"]})
}

// mayInclude reports whether a handler was logged, or its shard may have had too many suspects to log them all.
func (s *suspects) mayInclude(handler suspect) bool {
	shard := keyspace.Shard(handler.key, s.shards)
	s.mu.Lock()
	defer s.mu.Unlock()
	for at, logged := range s.logged {
		if at.shard == shard && (slices.Contains(logged, handler) || len(logged) >= loggedSuspects) {
			return true
		}
	}
	return false
}

func TestSuspectExcusesOnlyItself(t *testing.T) {
	s, keys := newSuspects(2), keyOfEachShard(2, 0)
	attrs := []slog.Attr{slog.String("key", keys[0]), slog.String("method", "Rota/Tick")}
	s.add(nil, attrs)
	other := suspect{keys[0], "Rota/Set"}
	if !s.mayInclude(suspect{keys[0], "Rota/Tick"}) || s.mayInclude(other) {
		t.Error("one suspect must excuse its own handler, and no other")
	}
	for range loggedSuspects - 1 {
		s.add(nil, attrs)
	}
	if !s.mayInclude(other) || s.mayInclude(suspect{keys[1], "Rota/Tick"}) {
		t.Error("a full log must excuse its own shard, and no other")
	}
}
