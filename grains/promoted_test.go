package grains_test

import (
	"math/big"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// These types get the methods of a protobuf message from an embedded field.
type (
	withPoints struct {
		wrapperspb.Int64Value
		Points int64
	}
	aroundPoints  struct{ withPoints }
	privatePoints struct {
		quernv1.Guard // has the methods of vtprotobuf
		points        int64
	}
	pointerAndPoints struct {
		*wrapperspb.Int64Value
		Points int64
	}
	onlyPointer   struct{ *wrapperspb.Int64Value }
	onlyInterface struct{ proto.Message }
	onlyMessage   struct {
		sync.Mutex
		wrapperspb.Int64Value
		Cache []int `json:"-"`
	}
)

// Reset hides the message's method, which Turn.Delete must therefore not use.
func (m *onlyMessage) Reset() { m.Cache = nil }

// usesOf returns a kind for each place in which a program can use the message S.
func usesOf[S any]() map[string]*grains.Kind {
	type plain = wrapperspb.Int64Value
	method, takes := grains.Write[*plain, *plain]("Test", "Echo"), grains.Write[*S, *plain]("Test", "Takes")
	with := func(parts ...grains.Part[plain]) *grains.Kind {
		return grains.New("Test", append(parts, grains.OnWrite(method, echo[plain, *grains.Turn, *plain]))...)
	}
	return map[string]*grains.Kind{
		"state":   grains.New("Test", grains.OnWrite(method, echo[S, *grains.Turn, *plain])),
		"request": with(grains.OnWrite(takes, func(s *plain, _ *grains.Turn, _ *S) (*plain, error) { return s, nil })),
		"reply":   with(grains.OnRead(grains.Read[*plain, *S]("Test", "Get"), func(*plain, *grains.View, *plain) (*S, error) { return new(S), nil })),
		"message": with(grains.OnRefusal(takes, func(*plain, *grains.Turn, grains.Refused[*S]) error { return nil })),
		"table":   with().Keeps(grains.NewTable[string, *S]("Test", "table")),
		"feed":    with().Keeps(grains.NewFeed[*S]("Test", "feed")),
		"result": with(grains.OnTask(grains.NewTask[*plain, *S]("Test", "Task"),
			func(*grains.TaskTurn, *plain) (*S, error) { return new(S), nil },
			func(*plain, *grains.Turn, grains.Result[*plain, *S]) error { return nil })),
	}
}

func TestEmbeddedMessageWithOtherFields(t *testing.T) {
	t.Parallel()
	_ = privatePoints{points: 1}
	for want, uses := range map[string]map[string]*grains.Kind{
		"withPoints.Points would be lost":              usesOf[withPoints](),
		"aroundPoints.withPoints.Points would be lost": usesOf[aroundPoints](),
		"privatePoints.points would be lost":           usesOf[privatePoints](),
		"pointerAndPoints.Points would be lost":        usesOf[pointerAndPoints](),
	} {
		for use, k := range uses {
			if _, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("as a %s: got %v, want %q", use, err, want)
			}
		}
	}
}

func TestEmbeddedMessageThatCannotBeDecoded(t *testing.T) {
	t.Parallel()
	kinds := usesOf[onlyInterface]()
	kinds["state with a pointer"] = usesOf[onlyPointer]()["state"]
	for use, k := range kinds {
		if _, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k}); err == nil || !strings.Contains(err.Error(), "embed a message by value") {
			t.Errorf("as a %s: %v", use, err)
		}
	}
	_, err := grains.Write[onlyPointer, onlyPointer]("Test", "Value").Call(t.Context(), nil, "k", onlyPointer{})
	if err == nil || !strings.Contains(err.Error(), "use *grains_test.onlyPointer") {
		t.Errorf("passed by value: %v", err)
	}
}

func TestEmbeddedMessageThatLosesNothing(t *testing.T) {
	t.Parallel()
	add := grains.Write[*onlyPointer, *onlyPointer]("Test", "Add")
	old := grains.UpgradeValue(1, func(was *withPoints) (int64, error) { return was.GetValue(), nil })
	k := grains.New("Test", grains.Upgrade(1, func(*withPoints, *onlyMessage) error { return nil }),
		grains.OnWrite(add, func(s *onlyMessage, t *grains.Turn, in *onlyPointer) (*onlyPointer, error) {
			if in.GetValue() == 0 {
				t.Delete()
			}
			s.Value += in.GetValue()
			return &onlyPointer{wrapperspb.Int64(s.Value)}, nil
		})).Keeps(grains.NewFeed("Test", "feed", old))
	store := newStore()
	for _, step := range []struct{ add, want int64 }{{2, 2}, {3, 5}, {0, 5}, {1, 1}} {
		r := newRig(t, store, k)
		if got, err := add.Call(t.Context(), r, "k", &onlyPointer{wrapperspb.Int64(step.add)}); err != nil || got.GetValue() != step.want {
			t.Errorf("adding %d: got %v, %v; want %d", step.add, got, err, step.want)
		}
		r.stop()
	}
	if got, err := newRig(t, store, k).raw("Test", "Add", "k", "once", quernv1.Encoding_ENCODING_JSON, `"1"`); got != `"2"` || err != nil {
		t.Errorf("as JSON: got %s, %v", got, err)
	}
}

// These types get their JSON methods from an embedded field.
type (
	Showing struct {
		time.Time
		Seats int
	}
	Premiere struct{ Showing }
	Doors    struct{ time.Time }
	// Evening gets its methods from its second field, which has them at a lesser depth.
	Evening struct {
		Doors
		time.Time
	}
	BigPrice struct {
		big.Int
		Currency string
	}
	HostPort struct {
		netip.Addr
		Port int
	}
	Pence       struct{ Pence int }
	PenceAndTag struct {
		Pence
		Tag string
	}
)

func (p Pence) IsZero() bool { return p.Pence == 0 }

// checkNotLost checks that a change fails, whether it is made to a state, a request or an entry.
func checkNotLost[T any](t *testing.T, field string, prepare, change func(*T)) {
	t.Helper()
	type holder struct{ V T }
	do, send := grains.Write[string, int]("Test", "Do"), grains.Write[*T, *T]("Test", "Send")
	table, changed := grains.NewTable[int, *T]("Test", "table"), new(T)
	prepare(changed)
	change(changed)
	r := newRig(t, newStore(), grains.New("Test", grains.OnWrite(send, echo[holder, *grains.Turn, *T]),
		grains.OnWrite(do, func(s *holder, t *grains.Turn, what string) (int, error) {
			switch what {
			case "prepare":
				prepare(&s.V)
			case "state":
				change(&s.V)
			case "entry":
				table.Put(t, 1, changed)
			case "request":
				send.Send(t, "other", changed)
			}
			return 0, nil
		})).Keeps(table))
	if _, err := do.Call(t.Context(), r, "k", "prepare"); err != nil {
		t.Errorf("a %T that loses nothing: %v", changed, err)
	}
	for _, use := range []string{"state", "entry", "request"} {
		_, err := do.Call(t.Context(), r, "k", use)
		if err == nil || !strings.Contains(err.Error(), "JSON would lose") || !strings.Contains(err.Error(), field) {
			t.Errorf("%T as a %s: got %v, want the loss of %s", changed, use, err, field)
		}
	}
}

func TestEmbeddedMarshalers(t *testing.T) {
	t.Parallel()
	when, host := time.Unix(1e9, 0).UTC(), netip.IPv6Loopback()
	checkNotLost(t, "Seats", func(p *Premiere) { p.Time = when }, func(p *Premiere) { p.Seats = 1 })
	checkNotLost(t, "Doors", func(e *Evening) { e.Time = when }, func(e *Evening) { e.Doors.Time = when })
	checkNotLost(t, "Currency", func(p *BigPrice) { p.SetInt64(5) }, func(p *BigPrice) { p.Currency = "EUR" })
	checkNotLost(t, "Port",
		func(m *map[HostPort]int) { *m = map[HostPort]int{{host, 0}: 1} },
		func(m *map[HostPort]int) { *m = map[HostPort]int{{host, 80}: 1} })
}

func TestEmbeddedIsZero(t *testing.T) {
	t.Parallel()
	type bill struct {
		Value   PenceAndTag  `json:",omitzero"`
		Pointer *PenceAndTag `json:",omitzero"`
	}
	method := grains.Write[bill, bill]("Test", "Echo")
	r := newRig(t, newStore(), grains.New("Test", grains.OnWrite(method, echo[int, *grains.Turn, bill])))
	for _, want := range []string{`{}`, `{"Value":{"Pence":0,"Tag":"a"},"Pointer":{"Pence":0,"Tag":"b"}}`} {
		if got, err := r.raw("Test", "Echo", "k", "", quernv1.Encoding_ENCODING_JSON, want); got != want || err != nil {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
}
