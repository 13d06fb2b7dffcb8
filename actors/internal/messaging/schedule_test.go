package messaging_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

type message struct {
	messaging.ScheduleStatus

	place          messaging.Position
	name           string
	number, origin uint64
	since          int64
}

func (m *message) Position() *messaging.Position { return &m.place }
func (m *message) ReminderName() string          { return m.name }
func (m *message) GetOriginNumber() uint64       { return m.origin }

func byNumber(a, b *message) int { return cmp.Compare(a.number, b.number) }

func byTurn(a, b *message) int {
	return cmp.Or(cmp.Compare(max(a.Due, a.since), max(b.Due, b.since)), byNumber(a, b))
}

// TestAgainstAList lets a schedule grow beyond the size at which it has indexes, and become empty again.
func TestAgainstAList(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	var (
		a    messaging.Schedule[*message]
		list []*message // ordered by number
	)
	for n := range uint64(4000) {
		status := messaging.ScheduleStatus{Due: random.Int64N(50), Severity: messaging.Severity{Failed: random.IntN(9) == 0, Kept: random.IntN(9) == 0}}
		if random.IntN(4) == 0 {
			status.Due, status.Ticket = messaging.NoTurn, n
		}
		grows, at := n/200%2 == 0, random.IntN(max(1, len(list)))
		switch dice := random.IntN(4); {
		case len(list) == 0 || (dice < 2 && grows):
			m := &message{ScheduleStatus: status, name: fmt.Sprint(random.IntN(20)), number: n, origin: random.Uint64N(20), since: random.Int64N(20)}
			a.Add(m, m.number, m.since, m.ScheduleStatus)
			list = append(list, m)
		case dice == 2:
			list[at].ScheduleStatus = status
			a.Update(list[at], status)
		default:
			a.Remove(list[at])
			list = slices.Delete(list, at, at+1)
		}
		if len(list) > 0 {
			compare(t, &a, list, list[random.IntN(len(list))])
		}
	}
}

// compare checks all searches, with the keys of the given message.
func compare(t *testing.T, a *messaging.Schedule[*message], list []*message, like *message) {
	t.Helper()
	check := func(what string, got []*message, matches func(*message) bool) {
		want := slices.DeleteFunc(slices.Clone(list), func(m *message) bool { return !matches(m) })
		slices.SortFunc(got, byNumber)
		if !slices.Equal(got, want) {
			t.Fatalf("%s: got %d messages, want %d", what, len(got), len(want))
		}
	}
	check("all", slices.Collect(a.All), func(m *message) bool { return m.place.InSchedule() })
	check("by name", a.AppendNamed(nil, like.name), func(m *message) bool { return m.name == like.name })
	check("by origin", a.WithOrigin(like.origin), func(m *message) bool { return m.origin == like.origin })
	if like.Ticket != 0 && a.WithTicket(like.Ticket) != like {
		t.Fatalf("the ticket %d was not found", like.Ticket)
	}
	first := slices.MinFunc(list, byTurn)
	if first.Due == messaging.NoTurn {
		first = nil
	}
	if a.First() != first {
		t.Fatalf("the first message is %+v, want %+v", a.First(), first)
	}
	shown := slices.ContainsFunc(slices.Collect(a.Failures), func(m *message) bool { return m.Severity == like.Severity })
	if shown != (like.Severity != messaging.Severity{}) {
		t.Fatalf("the severity %+v is among the troubled: %t", like.Severity, shown)
	}
}

func TestSorted(t *testing.T) {
	t.Parallel()
	var a messaging.Schedule[*message]
	for name, due := range map[string]int64{"late": 9, "soon": 2, "queued": messaging.NoTurn, "failed": 20} {
		a.Add(&message{name: name}, 0, 0, messaging.ScheduleStatus{Due: due})
	}
	var got []string
	for _, m := range a.Sorted(func(m *message) bool { return m.name == "failed" }) {
		got = append(got, m.name)
	}
	if want := []string{"failed", "queued", "soon", "late"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
