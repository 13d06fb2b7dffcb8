package grains_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// These tests cover the rules for stored values. They run without a node, so no change is refused.

// A stall runs one version of the kind Stall after another on the same store.
type stall struct {
	*rig

	store storage.Store
	code  func(*grains.Turn)
}

var atStall = grains.Write[int, int]("Stall", "Run")

func newStall(t *testing.T) *stall {
	t.Helper()
	store := durableStore()
	return &stall{rig: newRig(t, store), store: store}
}

func (s *stall) kind(parts ...grains.Part[int]) *grains.Kind {
	return grains.New("Stall", append(parts, grains.OnWrite(atStall, func(_ *int, t *grains.Turn, _ int) (int, error) {
		s.code(t)
		return 0, nil
	}))...)
}

func (s *stall) deploy(kinds ...*grains.Kind) { s.rig = swap(s.t, s.rig, s.store, kinds...) }

func (s *stall) do(code func(*grains.Turn)) {
	s.t.Helper()
	s.code = code
	if _, err := atStall.Call(s.t.Context(), s, "k", 0); err != nil {
		s.t.Fatal(err)
	}
}

// wantShown checks the reply of a built-in method.
func (s *stall) wantShown(kind, method, want string) {
	s.t.Helper()
	if got, err := s.raw(kind, method, "k", "", quernv1.Encoding_ENCODING_JSON, ""); !strings.Contains(got, want) || err != nil {
		s.t.Errorf("%s of %s is %s, %v; want %s", method, kind, got, err, want)
	}
}

// followed returns the first entry of a feed, as a client receives it.
func followed[V any](s *stall, feed grains.Feed[V]) (value V) {
	for e, err := range feed.Follow(s.t.Context(), s, "k", 0) {
		if err != nil {
			s.t.Fatal(err)
		}
		return e.Value
	}
	return value
}

func TestEntriesKeepUnknownMembers(t *testing.T) {
	t.Parallel()
	type item struct{ Amount int }
	s := newStall(t)
	raw, items := grains.NewTable[string, json.RawMessage]("Stall", "items"), grains.NewTable[string, item]("Stall", "items")
	const kept, replaced = `{"Amount":1,"Cents":500}`, `{"Amount":1}`
	want := map[string]string{"got": kept, "walked": kept, "deleted": replaced, "unread": replaced}
	s.deploy(s.kind().Keeps(raw))
	s.do(func(t *grains.Turn) {
		for key := range want {
			raw.Put(t, key, []byte(`{"Cents":500}`))
		}
	})
	s.deploy(s.kind().Keeps(items))
	s.do(func(t *grains.Turn) {
		items.Get(t, "got")
		items.Put(t, "got", item{2})
		items.Put(t, "got", item{1})
		for key := range items.From(t, "walked") {
			items.Put(t, key, item{1})
		}
		items.Get(t, "deleted")
		items.Delete(t, "deleted")
		items.Put(t, "deleted", item{1})
	})
	for range 2 { // the second turn has the entry in memory, and so runs on the shard
		s.do(func(t *grains.Turn) { items.Get(t, "unread") })
	}
	s.do(func(t *grains.Turn) { items.Put(t, "unread", item{1}) })
	s.deploy(s.kind().Keeps(raw))
	s.do(func(turn *grains.Turn) {
		for key, want := range want {
			if got, _ := raw.Get(turn, key); string(got) != want {
				t.Errorf("%s is %s, want %s", key, got, want)
			}
		}
	})
}

// TestMembersThatDifferInCase checks that a member reaches a field of another case only if that field
// has no member of its own.
func TestMembersThatDifferInCase(t *testing.T) {
	t.Parallel()
	type state struct {
		Ref   int
		Parts []*state `json:",omitempty"`
	}
	for stored, want := range map[string]string{
		`{"REF":1}`:                             `{"Ref":11}`,
		`{"Ref":1,"REF":2}`:                     `{"Ref":11,"REF":2}`,
		`{"REF":"two","Ref":1}`:                 `{"Ref":11,"REF":"two"}`,
		`{"Ref":1,"Parts":[{"Ref":3,"REF":4}]}`: `{"Ref":11,"Parts":[{"Ref":3,"REF":4}]}`,
	} {
		b := newBox[state](t, storeWith(t, stored))
		b.write(func(s *state) { s.Ref += 10 })
		b.restart()
		b.wantJSON(want)
	}
}

func TestFollowersGetTheCurrentForm(t *testing.T) {
	t.Parallel()
	type signup struct {
		Name  string
		Email string `json:"-"`
		Age   int
	}
	raw := grains.NewFeed[json.RawMessage]("Stall", "signups")
	for _, stored := range []string{`{"Name":"a","Email":"a@example.com","Age":0}`, `{"Name":"a"}`, `{"NAME":"a","Age":0}`, `{"Name":"a","Age":null}`} {
		s := newStall(t)
		s.deploy(s.kind().Keeps(raw))
		s.do(func(t *grains.Turn) { raw.Append(t, []byte(stored)) })
		s.deploy(s.kind().Keeps(grains.NewFeed[signup]("Stall", "signups").Public()))
		if got := followed(s, raw); string(got) != `{"Name":"a","Age":0}` {
			t.Errorf("%s is sent as %s", stored, got)
		}
	}
}

func TestFollowersGetNoUnknownFields(t *testing.T) {
	t.Parallel()
	s, feed := newStall(t), grains.NewFeed[*structpb.Struct]("Stall", "signups").Public()
	want := &structpb.Struct{Fields: map[string]*structpb.Value{"name": structpb.NewStringValue("a")}}
	stored := proto.CloneOf(want)
	stored.GetFields()["name"].ProtoReflect().SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), "a@example.com"))
	s.deploy(s.kind().Keeps(feed))
	s.do(func(t *grains.Turn) { feed.Append(t, stored) })
	if got := followed(s, feed); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRetriesGetTheCurrentForm(t *testing.T) {
	t.Parallel()
	type receipt struct {
		Cents, Fee int
		Email      string `json:"-"`
	}
	for _, tt := range [][3]string{
		{`{"Cents":5,"Email":"a@example.com"}`, "Pay.reply.Email", `{"Cents":5,"Fee":0}`},
		{`{"Cents":5,"Tip":1}`, "state.Email", `{"Cents":5,"Fee":0,"Tip":1}`}, // a later program has added the field
		{`5`, "", `5`}, // the caller of the first attempt can still read it
	} {
		stored, dropped, want := tt[0], tt[1], tt[2]
		s := newStall(t)
		s.deploy(s.kind(grains.OnWrite(grains.Write[int, json.RawMessage]("Stall", "Pay"),
			func(*int, *grains.Turn, int) (json.RawMessage, error) { return []byte(stored), nil })))
		if _, err := s.raw("Stall", "Pay", "k", "order", 0, "5"); err != nil {
			t.Fatal(err)
		}
		s.deploy(s.kind(grains.OnWrite(grains.Write[int, receipt]("Stall", "Pay"),
			func(*int, *grains.Turn, int) (receipt, error) { return receipt{}, errBroken })).Drops(dropped))
		if got, err := s.raw("Stall", "Pay", "k", "order", 0, "5"); got != want || err != nil {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
}

var (
	bookEntry = grains.Write[grains.Entry[int], struct{}]("Books", "Entry")
	bookValue = grains.Write[int, int]("Books", "Value")
	netSales  = grains.NewFeed[int]("Stall", "sales")
)

func grossSales(convert func(int) (int, error)) grains.Feed[int] {
	return grains.NewFeed("Stall", "sales", grains.UpgradeValue(1, convert))
}

func addTax(net int) (int, error) { return net + net/5, nil }

// bookkeeping returns a subscriber whose handlers end with the given error.
func bookkeeping(err error) *grains.Kind {
	type booked struct{ Entries, Values []int }
	return grains.New("Books",
		grains.OnWrite(bookEntry, func(b *booked, _ *grains.Turn, e grains.Entry[int]) (struct{}, error) {
			b.Entries = append(b.Entries, int(e.Seq), e.Time.UTC().Year(), e.Value)
			return struct{}{}, err
		}),
		grains.OnWrite(bookValue, func(b *booked, _ *grains.SlowTurn, value int) (int, error) {
			b.Values = append(b.Values, value)
			return 0, err
		}))
}

func TestWaitingEntriesAreUpgraded(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "at the subscriber", func(t *testing.T) {
		s, gross := newStall(t), grossSales(addTax)
		s.deploy(s.kind().Keeps(netSales), bookkeeping(errBroken))
		s.do(func(t *grains.Turn) {
			netSales.Subscribe(t, bookEntry, "k")
			grains.SubscribeValues(t, netSales, bookValue, "k")
			netSales.Append(t, 500)
		})
		bubble.Pass(0)
		for why, convert := range map[string]func(int) (int, error){
			"panicked: no rate": func(int) (int, error) { panic("no rate") },
			"NOT_INTERESTED":    func(int) (int, error) { return 0, errNotInterested },
		} {
			s.deploy(s.kind().Keeps(grossSales(convert)), bookkeeping(nil))
			bubble.Pass(time.Minute)
			s.wantShown("Books", invoke.GrainMessages, why)
		}
		s.deploy(s.kind().Keeps(gross), bookkeeping(nil))
		bubble.Pass(6 * time.Minute)
		s.wantShown("Books", invoke.GrainState, `{"Entries":[1,2000,600],"Values":[600]}`)

		s.deploy(s.kind().Keeps(gross), bookkeeping(errBroken))
		s.do(func(t *grains.Turn) { gross.Append(t, 120) })
		bubble.Pass(0)
		s.deploy(s.kind().Keeps(netSales), bookkeeping(nil))
		bubble.Pass(10 * time.Second)
		s.wantShown("Books", invoke.GrainMessages, failure.StateTooNew.String())
		s.deploy(s.kind().Keeps(gross), bookkeeping(nil))
		bubble.Pass(time.Minute)
		s.wantShown("Books", invoke.GrainState, `{"Entries":[1,2000,600,2,2000,120],"Values":[600,120]}`)
	})
	bubble.Subtest(t, "except for a method of the earlier type", func(t *testing.T) {
		s := newStall(t)
		s.deploy(s.kind().Keeps(netSales), bookkeeping(errBroken))
		s.do(func(t *grains.Turn) {
			grains.SubscribeValues(t, netSales, bookValue, "k")
			netSales.Append(t, 5)
		})
		bubble.Pass(0)
		type cents int
		inCents := grains.NewFeed("Stall", "sales", grains.UpgradeValue(1, func(euros int) (cents, error) { return cents(100 * euros), nil }))
		s.deploy(s.kind().Keeps(inCents), bookkeeping(nil))
		bubble.Pass(time.Minute)
		s.wantShown("Books", invoke.GrainState, `"Values":[5]`)
	})
	bubble.Subtest(t, "after a refusal", func(t *testing.T) {
		s := newStall(t)
		refund := func(err error) *grains.Kind {
			return s.kind(grains.OnRefusal(bookValue, func(sum *int, _ *grains.Turn, r grains.Refused[int]) error {
				*sum += r.In
				return err
			}))
		}
		s.deploy(refund(errBroken).Keeps(netSales), bookkeeping(errNotInterested))
		s.do(func(t *grains.Turn) {
			grains.SubscribeValues(t, netSales, bookValue, "k")
			netSales.Append(t, 500)
		})
		bubble.Pass(0)
		s.deploy(refund(nil).Keeps(grossSales(addTax)), bookkeeping(nil))
		bubble.Pass(time.Minute)
		s.wantShown("Stall", invoke.GrainState, "600")
	})
}
