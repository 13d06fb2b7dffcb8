package grains_test

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire/invoke"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	asIs    = quernv1.Encoding_ENCODING_UNSPECIFIED
	asProto = quernv1.Encoding_ENCODING_PROTO
	asJSON  = quernv1.Encoding_ENCODING_JSON
)

// An order is a request with fields of many types.
type order struct {
	Item  string            `json:"item"`
	Count float64           `json:"count"`
	Tags  map[string]string `json:"tags"`
	Lines []item            `json:"lines"`
	Gift  *bool             `json:"gift"`
}

var buy = grains.Write[order, int64]("Account", "Buy")

// TestOneAnswerForAllWays retries a call with the same idempotency key in every possible encoding,
// and expects the original result each time.
func TestOneAnswerForAllWays(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	r := newRig(t, newStore(), places(), guards(), accounts(grains.OnWrite(buy, func(a *account, _ *grains.Turn, o order) (int64, error) {
		a.Balance -= int64(o.Count)
		return a.Balance, nil
	})))

	n, err := buy.IdempotencyKey("id").Call(ctx, r, "alice", order{Item: "<tea>", Count: 1000, Tags: map[string]string{"b": "1", "a": "2"}, Lines: []item{{Name: "x"}}})
	wantNumber(t, "buy", n, -1000, err)
	for _, request := range []string{
		`{"item":"<tea>","count":1000,"tags":{"a":"2","b":"1"},"lines":[{"name":"x","count":0}],"gift":null}`,
		"{ \"lines\" : [ {\"name\":\"x\"} ],\n\t\"tags\":{\"b\":\"1\",\"a\":\"2\"}, \"count\":1e3, \"item\":\"\\u003ctea>\" }\r\n",
	} {
		for _, as := range []quernv1.Encoding{asIs, asJSON} {
			got, err := r.raw("Account", "Buy", "alice", "id", as, request)
			if got != "-1000" || err != nil {
				t.Errorf("%s: %s, %v", request, got, err)
			}
		}
	}
	_, err = r.raw("Account", "Buy", "alice", "id", asJSON, `{"item":"<tea>","count":1001}`)
	wantFailure(t, err, failure.IDReused, "")
	_, err = deposit.IdempotencyKey("id").Call(ctx, r, "alice", 1)
	wantFailure(t, err, failure.IDReused, "")

	if _, err := move.IdempotencyKey("id").Call(ctx, r, "here", &quernv1.StreamOrigin{Shard: 3, Node: "n"}); err != nil {
		t.Fatal(err)
	}
	for request, as := range map[string]quernv1.Encoding{
		"\x08\x03\x1a\x01n":                         asIs,
		"\x1a\x01n\x08\x03":                         asProto, // the fields in reverse order
		"\x1a\x01x\x08\x03\x1a\x01n\x10\x00":        asProto, // the last value wins, and a zero equals an absent field
		`{"shard":3,"node":"n"}`:                    asJSON,
		` {"node": "n", "epoch": "0", "shard": 3} `: asJSON,
	} {
		got, err := r.raw("test.v1.Place", "Move", "here", "id", as, request)
		want := "\x08\x03\x1a\x01n"
		if as == asJSON {
			want = `{"shard":3,"epoch":"0","node":"n"}`
		}
		if got != want || err != nil {
			t.Errorf("%q: %q, %v; want %q", request, got, err, want)
		}
	}
	_, err = r.raw("test.v1.Place", "Move", "here", "id", asJSON, `{"shard":3}`)
	wantFailure(t, err, failure.IDReused, "")

	// Make the first call in JSON, and retry it with a Go value.
	if _, err := r.raw("test.v1.Guards", "Add", "here", "id", asJSON, `{"token":"7","lock":"l"}`); err != nil {
		t.Fatal(err)
	}
	got, err := guard.IdempotencyKey("id").Call(ctx, r, "here", &storev1.GuardMark{Lock: "l", Token: 7})
	if want := (&storev1.GuardRecord{Marks: []*storev1.GuardMark{{Lock: "l", Token: 7}}}); !proto.Equal(got, want) || err != nil {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
}

// TestRefusedRequests checks the error for each sort of invalid call.
func TestRefusedRequests(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	r := newRig(t, newStore(), accounts(), places())
	raw := func(kind, method, key string, as quernv1.Encoding, request string) error {
		_, err := r.raw(kind, method, key, "", as, request)
		_, once := r.raw(kind, method, key, "id", as, request)
		if err == nil || once == nil || once.Error() != err.Error() {
			t.Errorf("%s/%s: %v, and with an idempotency key %v", kind, method, err, once)
		}
		return err
	}
	_, err := deposit.Call(ctx, r, "", 1)
	wantFailure(t, err, failure.InvalidKey, "the key is empty")
	_, err = deposit.Call(ctx, r, "\xff", 1)
	wantFailure(t, err, failure.InvalidKey, "the key is not UTF-8")
	_, err = grains.Write[int64, int64]("Acount", "Deposit").Call(ctx, r, "alice", 1)
	wantFailure(t, err, failure.UnknownKind, "n1 does not serve kind Acount (it serves Account, test.v1.Place); add the kind to Config.Kinds")
	_, err = grains.Write[int64, int64]("Account", "Deposti").Call(ctx, r, "alice", 1)
	wantFailure(t, err, failure.UnknownMethod, "Account has no method Deposti; it has Deposit, Withdraw, Balance")
	_, err = grains.Read[int64, int64]("Account", "Deposit").Call(ctx, r, "alice", 1)
	wantFailure(t, err, failure.InvalidField, "Account/Deposit is a write method; declare it with grains.Write")

	err = raw("Account", "Deposit", "alice", asJSON, `"ten"`)
	wantFailure(t, err, failure.InvalidField, "the request of Account/Deposit is not a valid int64: json: cannot unmarshal string")
	err = raw("Account", "Deposit", "alice", asProto, "\x08\x01")
	wantFailure(t, err, failure.InvalidField, "a plain Go type cannot be encoded as protobuf; use JSON")
	err = raw("Account", "Deposit", "alice", 99, "1")
	wantFailure(t, err, failure.InvalidField, "unknown encoding")
	err = raw("test.v1.Place", "Move", "here", asIs, "\x08")
	wantFailure(t, err, failure.InvalidField, "the request of test.v1.Place/Move is not a valid quern.v1.StreamOrigin")
	_, err = move.Call(ctx, r, "here", &quernv1.StreamOrigin{Node: "\xff"})
	wantFailure(t, err, failure.InvalidField, "text that is not UTF-8")

	n, err := balance.Call(ctx, r, "alice", struct{}{})
	wantNumber(t, "balance", n, 0, err)
}

// These handlers change as much as they can and then fail.
var (
	spoil      = grains.Write[string, string]("Account", "Spoil")
	spoilPlace = grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Spoil")
	spoilCart  = grains.Write[string, string]("Cart", "Spoil")
)

var errNoMoney = errors.New("no money")

// end makes a handler succeed or fail, in the way that its argument names.
func end(how string) (string, error) {
	switch how {
	case "panic":
		panic("a secret")
	case "error":
		return "", errNoMoney
	case "bare":
		return "", noFunds
	case "foreign":
		return "", failure.New(failure.NotOwner, "of an inner call")
	case "success":
		var none *failure.Error
		return "", none
	case "long":
		return strings.Repeat("x", grains.MaxReplyBytes+1), nil
	default:
		return how, nil
	}
}

// TestFailuresLeaveNothing makes calls fail in every possible way. The states must be unchanged,
// and only refusals may be stored for retries.
func TestFailuresLeaveNothing(t *testing.T) {
	t.Parallel()
	calls := 0
	r := newRig(t, newStore(), guards(),
		accounts(grains.OnWrite(spoil, func(a *account, _ *grains.Turn, how string) (string, error) {
			calls++
			a.Balance = 666
			return end(how)
		})),
		places(grains.OnWrite(spoilPlace, func(s *quernv1.StreamOrigin, t *grains.Turn, in *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			calls++
			s.Node = "changed"
			t.Delete()
			out, err := end(in.GetNode())
			return &quernv1.StreamOrigin{Node: out}, err
		})),
		carts(grains.OnWrite(spoilCart, func(c *cart, _ *grains.Turn, how string) (string, error) {
			calls++
			c.Items["apple"], c.Notes[0] = 666, "changed"
			c.Notes = append(c.Notes, how)
			return end(how)
		})))
	before := everything(t.Context(), r)
	states := shown(t, r)

	spoilers := map[string]func(once, how string) error{
		"Account/alice": func(once, how string) error {
			_, err := spoil.IdempotencyKey(once).Call(t.Context(), r, "alice", how)
			return err
		},
		"test.v1.Place/carol": func(once, how string) error {
			_, err := spoilPlace.IdempotencyKey(once).Call(t.Context(), r, "carol", &quernv1.StreamOrigin{Node: how})
			return err
		},
		"Cart/bob": func(once, how string) error {
			_, err := spoilCart.IdempotencyKey(once).Call(t.Context(), r, "bob", how)
			return err
		},
	}
	for grain, call := range spoilers {
		kind, _, _ := strings.Cut(grain, "/")
		for _, tt := range []struct {
			how     string
			reason  failure.Reason
			message string
			kept    bool
		}{
			{"panic", failure.HandlerFailed, "", false},
			{"error", failure.HandlerFailed, kind + "/Spoil: no money (not a refusal: use failure.Refusal if the handler meant to decline the request)", false},
			{"foreign", failure.HandlerFailed, kind + "/Spoil: quern: NOT_OWNER: of an inner call", false},
			{"bare", failure.Refused, "NO_FUNDS", true},
			{"long", failure.Limit, "the reply of " + kind + "/Spoil is too large: 655", true},
		} {
			for _, once := range []string{"", tt.how} {
				calls = 0
				for range 2 {
					err := call(once, tt.how)
					wantFailure(t, err, tt.reason, tt.message)
					if strings.Contains(err.Error(), "secret") {
						t.Errorf("the caller learns what the panic says: %v", err)
					}
				}
				want := 2
				if once != "" && tt.kept {
					want = 1
				}
				if calls != want {
					t.Errorf("%s: %q of two calls with the idempotency key %q ran %d times, want %d", grain, tt.how, once, calls, want)
				}
				if now := shown(t, r); now != states {
					t.Fatalf("%s: after %q the states are\n%s, and were\n%s", grain, tt.how, now, states)
				}
			}
		}
	}
	if again := everything(t.Context(), r); again != before {
		t.Errorf("answers are %s, and were %s", again, before)
	}
	if _, err := spoil.Call(t.Context(), r, "alice", "success"); err != nil {
		t.Errorf("a nil *failure.Error: %v", err)
	}
	n, err := balance.Call(t.Context(), r, "alice", struct{}{})
	wantNumber(t, "balance", n, 666, err)
}

// shown returns the states of the grains that everything() calls.
func shown(t *testing.T, r *rig) string {
	t.Helper()
	var b strings.Builder
	for _, grain := range [][2]string{{"Account", "alice"}, {"Cart", "bob"}, {"test.v1.Place", "carol"}, {"test.v1.Guards", "dave"}} {
		state, err := r.raw(grain[0], invoke.GrainState, grain[1], "", asIs, "")
		if err != nil {
			t.Fatal(err)
		}
		b.WriteString(state + "\n")
	}
	return b.String()
}

// TestLargeStates checks that an oversized state is rejected with an error that gives the state's
// size and name.
func TestLargeStates(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	fill := grains.Write[item, int]("Cart", "Fill")
	r := newRig(t, newStore(), places(), carts(grains.OnWrite(fill, func(c *cart, _ *grains.Turn, in item) (int, error) {
		for range in.Count {
			c.Notes = append(c.Notes, in.Name)
		}
		return len(c.Notes), nil
	})))
	n, err := fill.Call(ctx, r, "bob", item{"apple", 1})
	wantNumber(t, "fill", int64(n), 1, err)
	_, err = fill.Call(ctx, r, "bob", item{strings.Repeat("x", 1<<10), 1300})
	wantFailure(t, err, failure.Limit, "the state of Cart/bob would be too large: 1.3 MiB, limit 1 MiB; store its items under separate keys")
	n, err = fill.Call(ctx, r, "bob", item{"apple", 1})
	wantNumber(t, "fill", int64(n), 2, err)

	grow := grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Grow")
	r = newRig(t, newStore(), places(grains.OnWrite(grow, func(s *quernv1.StreamOrigin, _ *grains.Turn, in *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
		s.Node += strings.Repeat("x", int(in.GetEpoch()))
		return nil, nil
	})))
	_, err = grow.Call(ctx, r, "here", &quernv1.StreamOrigin{Epoch: 1<<20 - 100})
	if err != nil {
		t.Error(err)
	}
	_, err = grow.Call(ctx, r, "here", &quernv1.StreamOrigin{Epoch: 1 << 18})
	wantFailure(t, err, failure.Limit, "the state of test.v1.Place/here would be too large: 1.3 MiB, limit 1 MiB")
	got, err := where.Call(ctx, r, "here", nil)
	if len(got.GetNode()) != 1<<20-100 || err != nil {
		t.Errorf("%d bytes, %v", len(got.GetNode()), err)
	}
}

// TestBoundsAreOfWhatIsEncoded checks that size limits apply to the encoded form, including JSON
// escapes, no matter how the call is made.
func TestBoundsAreOfWhatIsEncoded(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	note := grains.Write[string, string]("Account", "Note")
	r := newRig(t, newStore(), grains.New("Account", grains.OnWrite(note, func(s *struct{ Text string }, _ *grains.Turn, in string) (string, error) {
		s.Text += in
		if len(in) > grains.MaxReplyBytes {
			return "", nil
		}
		return in, nil
	})))
	_, err := note.Call(ctx, r, "alice", strings.Repeat("\x01", 20_000))
	wantFailure(t, err, failure.Limit, "the reply of Account/Note is too large: 120002 bytes, limit 65536")
	_, err = note.Call(ctx, r, "alice", strings.Repeat("\x01", 500_000))
	wantFailure(t, err, failure.Limit, "the state of Account/alice would be too large: 2.9 MiB")
	_, err = r.raw("Account", "Note", "alice", "", asIs, `"`+strings.Repeat(`\u0001`, 20_000)+`"`)
	wantFailure(t, err, failure.Limit, "the reply of Account/Note is too large: 120002 bytes, limit 65536")
}
