package grains_test

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// storeWith returns a store in which the grain of the kind Box has the given JSON state.
func storeWith(t *testing.T, state string) storage.Store {
	t.Helper()
	b := newBox[json.RawMessage](t, newStore())
	b.write(func(s *json.RawMessage) { *s = []byte(state) })
	b.stop()
	return b.store
}

// TestUnknownMembersAreKeptAndLogged checks that unknown members at any depth are logged, and are
// preserved for as long as the enclosing struct exists.
func TestUnknownMembersAreKeptAndLogged(t *testing.T) {
	t.Parallel()
	type (
		line  struct{ N int }
		state struct {
			Owner struct{ Name string }
			Lines map[string]*line
			Log   []line
		}
	)
	b := newBox[state](t, storeWith(t,
		`{"Cents":5,"Owner":{"Name":"a","Zip":1},"Lines":{"x":{"N":1,"Off":2},"y":{"N":1,"Off":3}},"Log":[{"N":1,"By":4},{"N":2,"By":5}]}`))
	b.write(func(s *state) {
		s.Owner.Name = "b"
		s.Lines["x"].N = 2
		s.Log = append(s.Log[1:], line{3})
		delete(s.Lines, "y")
	})
	b.write(func(s *state) { s.Lines["y"] = &line{9} }) // a new entry, which must not inherit the unknown members of the deleted one
	b.restart()
	b.wantJSON(`{"Owner":{"Name":"b","Zip":1},"Lines":{"x":{"N":2,"Off":2},"y":{"N":9}},"Log":[{"N":2,"By":5},{"N":3}],"Cents":5}`)
	if log := b.log.String(); strings.Count(log, "level=WARN") != 1 || !strings.Contains(log, `key=k members="[By Cents Off Zip]"`) {
		t.Errorf("the log is\n%s", log)
	}
}

// The budget type has its own unmarshaler. An earlier version stored the field Left instead of the
// field Used.
type budget struct{ Used int }

func (b *budget) UnmarshalJSON(data []byte) error {
	var read struct {
		Used int
		Left *int
	}
	err := json.Unmarshal(data, &read)
	b.Used = read.Used
	if read.Left != nil {
		b.Used = 10 - *read.Left
	}
	return err
}

// TestUnknownMembersOfAnUnmarshaler checks that a member that the unmarshaler ignores is
// preserved, and that a member that the unmarshaler converts is not preserved.
func TestUnknownMembersOfAnUnmarshaler(t *testing.T) {
	t.Parallel()
	b := newBox[budget](t, storeWith(t, `{"Left":3,"Owner":"ann"}`))
	b.write(func(s *budget) { s.Used++ })
	b.restart()
	b.wantJSON(`{"Used":8,"Owner":"ann"}`)
}

// TestUndoneDeleteKeepsUnknownMembers rolls back a turn that deletes its grain and then exceeds
// the limit on sent messages, and checks that unknown members survive.
func TestUndoneDeleteKeepsUnknownMembers(t *testing.T) {
	t.Parallel()
	broken := grains.Write[int, int]("Box", "Broken")
	b := newBox(t, storeWith(t, `{"N":1,"Owner":"ann"}`),
		grains.OnWrite(broken, func(*struct{ N int }, *grains.Turn, int) (int, error) { return 0, errBroken }))
	flood := func(deleting bool) error {
		return b.run(runInBox, func(_ *struct{ N int }, turn *grains.Turn) error {
			if deleting {
				turn.Delete()
			}
			for range 1000 {
				broken.Send(turn, "k", 0)
			}
			return nil
		})
	}
	if err := flood(false); err != nil {
		t.Fatal(err)
	}
	wantFailure(t, flood(true), failure.Overloaded, "are already waiting")
	b.wantJSON(`{"N":1,"Owner":"ann"}`)
}

// TestRenamedFieldOfAWaitingMessage renames a field of a request type while a message of that type
// is waiting. The message must fail but be retained. It must be applied once the old field name is
// restored.
func TestRenamedFieldOfAWaitingMessage(t *testing.T) {
	t.Parallel()
	type (
		before struct{ Cents int }
		after  struct{ Amount int }
		wider  struct{ Cents, Fee int }
	)
	synctest.Test(t, func(t *testing.T) {
		pay := grains.Write[[]before, int]("Box", "Pay")
		old := newBox(t, newStore(), grains.OnWrite(pay, echoNothing[[]before]))
		if err := old.run(runInBox, func(_ *int, turn *grains.Turn) error {
			pay.Send(turn, "k", []before{{500}}, grains.After(time.Hour))
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		old.stop()

		renamed := newBox(t, old.store, grains.OnWrite(grains.Write[[]after, int]("Box", "Pay"), echoNothing[[]after]))
		time.Sleep(time.Hour + time.Minute)
		list, err := renamed.raw("Box", invoke.GrainMessages, "k", "", quernv1.Encoding_ENCODING_JSON, "")
		if err != nil || !strings.Contains(list, `unknown field \"*.Cents\"`) {
			t.Errorf("the messages are %s, %v", list, err)
		}
		renamed.stop()

		fixed := newBox(t, old.store, grains.OnWrite(grains.Write[[]wider, int]("Box", "Pay"), func(s *int, _ *grains.Turn, in []wider) (int, error) {
			*s += in[0].Cents
			return 0, nil
		}))
		time.Sleep(time.Hour)
		fixed.wantJSON("500")
		fixed.stop()
	})
}

func echoNothing[Q any](*int, *grains.Turn, Q) (int, error) { return 0, nil }

// TestRequestsThatDifferInZeros checks that requests that differ only in zero values count as
// different, but that adding a field to the request type does not change a request's identity.
func TestRequestsThatDifferInZeros(t *testing.T) {
	t.Parallel()
	type (
		vote struct {
			Votes map[string]bool
			Final *bool
			Raw   json.RawMessage `json:",omitempty"`
		}
		laterVote struct {
			At    time.Time
			Raw   json.RawMessage `json:",omitempty"`
			Final *bool
			Votes map[string]bool
		}
	)
	b := newBox(t, newStore(), grains.OnWrite(grains.Write[vote, int]("Box", "Vote"), echoNothing[vote]))
	pairs := [][2]string{
		{`{"Votes":{"ann":false}}`, `{"Votes":{"bob":false}}`}, {`{}`, `{"Final":false}`}, {`{"Raw":{"a":0,"b":1}}`, `{"Raw":{"b":1}}`},
	}
	for _, pair := range pairs {
		if _, err := b.raw("Box", "Vote", "k", pair[0], 0, pair[0]); err != nil {
			t.Fatal(err)
		}
	}
	b.stop()
	b = newBox(t, b.store, grains.OnWrite(grains.Write[laterVote, int]("Box", "Vote"), echoNothing[laterVote]))
	for _, pair := range pairs {
		if _, err := b.raw("Box", "Vote", "k", pair[0], 0, pair[0]); err != nil {
			t.Errorf("a repeat of %s: %v", pair[0], err)
		}
		_, err := b.raw("Box", "Vote", "k", pair[0], 0, pair[1])
		wantFailure(t, err, failure.IDReused, "different request")
	}
}
