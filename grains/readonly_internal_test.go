package grains

import (
	"testing"

	"github.com/quern-io/quern/internal/kind"
)

// The snapshot of an old read can wait in the pool while other turns use others. A read that goes back to it would lose a write.
func TestReadReusesOnlyACurrentSnapshot(t *testing.T) {
	t.Parallel()
	type list struct{ Numbers []int }
	engines, err := kindFuncs{}.Engines([]*Kind{New("List",
		OnWrite(Write[int, int]("List", "Push"), func(l *list, _ *Turn, n int) (int, error) {
			l.Numbers = append(l.Numbers, n)
			return n, nil
		}),
		OnRead(Read[int, []int]("List", "Look"), func(l *list, _ *View, _ int) ([]int, error) { return l.Numbers, nil }),
		OnRead(Read[int, int]("List", "Spoil"), func(l *list, _ *View, _ int) (int, error) {
			clear(l.Numbers)
			return 0, nil
		}),
	)})
	if err != nil {
		t.Fatal(err)
	}
	m, _ := engines[0].(*machine)
	run := func(s, log *state, method, request string) string {
		t.Helper()
		var a answer
		turn := kind.NewTurn(kind.Shard{})
		s.Begin(log)
		if _, err := s.Apply(&turn, &command{Method: method, Request: []byte(request)}, &a); err != nil {
			t.Fatal(err)
		}
		return string(a.GetReply())
	}
	for name, push := range map[string]func(s, log *state){
		"a write":                  func(s, log *state) { run(s, log, "Push", "2") },
		"a write with another log": func(s, _ *state) { run(s, m.absentState(), "Push", "2") },
		"a load": func(s, _ *state) {
			other, log := m.absentState(), m.absentState()
			run(other, log, "Push", "1")
			run(other, log, "Push", "2")
			record, _ := other.Append(nil)
			if err := s.Decode(record); err != nil {
				t.Fatal(err)
			}
		},
	} {
		s, log := m.absentState(), m.absentState()
		run(s, log, "Push", "1")
		run(s, log, "Look", "0")
		old := log.sharedState.snapshot
		log.sharedState.snapshot = nil
		push(s, log)
		log.sharedState.snapshot = old
		for range 2 { // the second time, the read before has left its snapshot
			run(s, log, "Spoil", "0")
			if got := run(s, log, "Look", "0"); got != "[1,2]" {
				t.Errorf("after %s, the list is %s", name, got)
			}
		}
		s.Begin(log)
		if err := s.beginRead(); err != nil || log.sharedState.snapshot.read == (lastRead{}) {
			t.Errorf("after %s and a read, the next read copies the state again: %v", name, err)
		}
	}
}
