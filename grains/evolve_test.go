package grains_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// The person type is a later version of the account type, with an additional field.
type person struct {
	Balance int64
	Name    string            `json:",omitempty"`
	Tags    map[string]string `json:",omitempty"`
}

var named = grains.Write[string, string]("Account", "Name")

func people(more ...grains.Part[person]) *grains.Kind {
	return grains.New("Account", append(more,
		grains.OnWrite(named, func(p *person, _ *grains.Turn, name string) (string, error) {
			was := p.Name
			if name != "" {
				p.Name, p.Tags = name, map[string]string{"a\"b": "<&>"}
			}
			return was + p.Tags["a\"b"], nil
		}),
		grains.OnRead(balance, func(p *person, _ *grains.View, _ struct{}) (int64, error) { return p.Balance, nil }))...)
}

// swap stops a rig and starts a new one on the same store.
func swap(t *testing.T, r *rig, store storage.Store, kinds ...*grains.Kind) *rig {
	t.Helper()
	if r != nil {
		r.stop()
	}
	return newRig(t, store, kinds...)
}

func wantNumber(t *testing.T, what string, got, want int64, err error) {
	t.Helper()
	if err != nil || got != want {
		t.Errorf("%s: %d, %v; want %d", what, got, err, want)
	}
}

func wantFailure(t *testing.T, err error, reason failure.Reason, message string) {
	t.Helper()
	if !errors.Is(err, reason) || !strings.Contains(err.Error(), message) {
		t.Errorf("got %v\nwant %v: %s", err, reason, message)
	}
}

// TestOlderCodeKeepsNewerMembers checks that an older version of a kind can update a state that a
// newer version stored, without losing any of the state's data.
func TestOlderCodeKeepsNewerMembers(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), newStore()
	r := swap(t, nil, store, people())
	if _, err := named.Call(ctx, r, "alice", "Alice"); err != nil {
		t.Fatal(err)
	}
	r = swap(t, r, store, accounts())
	n, err := deposit.Call(ctx, r, "alice", 5)
	wantNumber(t, "deposit by old code", n, 5, err)
	_, err = withdraw.Call(ctx, r, "alice", 6) // rolled back
	wantFailure(t, err, failure.Refused, "1 cents are missing")
	r = swap(t, r, store, people())
	if was, err := named.Call(ctx, r, "alice", ""); was != "Alice<&>" || err != nil {
		t.Errorf("the name is %q, %v", was, err)
	}
	n, err = balance.Call(ctx, r, "alice", struct{}{})
	wantNumber(t, "balance", n, 5, err)

	r = swap(t, r, store, accounts())
	if _, err := withdraw.Call(ctx, r, "alice", 5); err != nil { // only the newer version's data remains
		t.Fatal(err)
	}
	r = swap(t, r, store, people())
	if was, err := named.Call(ctx, r, "alice", ""); was != "Alice<&>" || err != nil {
		t.Errorf("the name of an empty account is %q, %v", was, err)
	}
	r = swap(t, r, store, dropping())
	if _, err := drop.Call(ctx, r, "alice", struct{}{}); err != nil {
		t.Fatal(err)
	}
	r.stop()
	if left := dump(t, store); left != "" {
		t.Errorf("deleted, and there is still\n%s", left)
	}
}

var drop = grains.Write[struct{}, struct{}]("Account", "Drop")

func dropping() *grains.Kind {
	return accounts(grains.OnWrite(drop, func(_ *account, t *grains.Turn, _ struct{}) (struct{}, error) {
		t.Delete()
		return struct{}{}, nil
	}))
}

// TestUnknownFieldsStay is like TestOlderCodeKeepsNewerMembers, for protobuf states.
func TestUnknownFieldsStay(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), newStore()
	newer := protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), "of a later version")
	learn := grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Learn")
	forget := grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Forget")
	kinds := grains.New("test.v1.Place",
		grains.OnWrite(learn, func(s *quernv1.StreamOrigin, _ *grains.Turn, in *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			s.Shard = in.GetShard()
			s.ProtoReflect().SetUnknown(newer)
			return nil, nil
		}),
		grains.OnWrite(forget, func(_ *quernv1.StreamOrigin, t *grains.Turn, _ *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			t.Delete()
			return nil, nil
		}),
		grains.OnRead(where, func(s *quernv1.StreamOrigin, _ *grains.View, _ *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			return &quernv1.StreamOrigin{Epoch: uint64(len(s.ProtoReflect().GetUnknown()))}, nil
		}))
	unknown := func(r *rig, want int) {
		t.Helper()
		got, err := where.Call(ctx, r, "here", nil)
		wantNumber(t, "bytes of unknown fields", int64(got.GetEpoch()), int64(want), err)
	}

	r := swap(t, nil, store, kinds)
	if _, err := learn.Call(ctx, r, "here", &quernv1.StreamOrigin{Shard: 1}); err != nil {
		t.Fatal(err)
	}
	r = swap(t, r, store, places())
	if _, err := move.Call(ctx, r, "here", &quernv1.StreamOrigin{Shard: ^uint32(0)}); err != nil { // back to 0
		t.Fatal(err)
	}
	r = swap(t, r, store, kinds)
	unknown(r, len(newer))
	if _, err := forget.Call(ctx, r, "here", nil); err != nil {
		t.Fatal(err)
	}
	unknown(r, 0)
	r = swap(t, r, store, kinds)
	unknown(r, 0)
}

// euros is the state of an account in its first version.
type euros struct{ Euros int64 }

func fromEuros(old *euros, a *account) error {
	if old.Euros < 0 {
		return errors.New("a debt has no cents")
	}
	a.Balance = old.Euros * 100
	return nil
}

func euroAccounts() *grains.Kind {
	return grains.New("Account", grains.OnWrite(deposit, func(e *euros, _ *grains.Turn, n int64) (int64, error) {
		e.Euros += n
		return e.Euros, nil
	}))
}

// TestUpgrade checks that states of earlier versions are converted, and that states of later
// versions are rejected.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), newStore()
	r := swap(t, nil, store, euroAccounts())
	for key, n := range map[string]int64{"alice": 3, "bob": 4, "debtor": -1} {
		if _, err := deposit.Call(ctx, r, key, n); err != nil {
			t.Fatal(err)
		}
	}
	upgraded := func() *grains.Kind { return accounts(grains.Upgrade(1, fromEuros)) }
	for range 2 { // a read does not rewrite the record
		r = swap(t, r, store, upgraded())
		n, err := balance.Call(ctx, r, "alice", struct{}{})
		wantNumber(t, "balance of alice", n, 300, err)
	}
	n, err := deposit.Call(ctx, r, "bob", 1)
	wantNumber(t, "deposit of bob", n, 401, err)
	_, err = deposit.Call(ctx, r, "debtor", 1)
	wantFailure(t, err, failure.Internal, "Account/debtor cannot be read: the Upgrade from version 1 failed: a debt has no cents")

	r = swap(t, r, store, euroAccounts())
	n, err = deposit.Call(ctx, r, "alice", 1)
	wantNumber(t, "deposit by old code", n, 4, err)
	_, err = deposit.Call(ctx, r, "bob", 1)
	wantFailure(t, err, failure.StateTooNew, "Account/bob was stored by version 2 of the kind, but this node has version 1")

	r = swap(t, r, store, accounts(grains.Upgrade(2, func(was, a *account) error { a.Balance = was.Balance + 1000; return nil })))
	n, err = balance.Call(ctx, r, "bob", struct{}{})
	wantNumber(t, "balance of bob", n, 1401, err)
	_, err = balance.Call(ctx, r, "alice", struct{}{})
	wantFailure(t, err, failure.Internal, "Account/alice was stored by version 1 of the kind, and there is no Upgrade from that version")
}

// TestTomorrowIsLoggedOnce checks that a state of a later version is logged only once, even though
// callers retry until the node is upgraded.
func TestTomorrowIsLoggedOnce(t *testing.T) {
	t.Parallel()
	ctx, store, log := t.Context(), newStore(), new(bytes.Buffer)
	r := newRig(t, store, accounts(grains.Upgrade(1, fromEuros)))
	for _, key := range []string{"alice", "bob"} {
		if _, err := deposit.Call(ctx, r, key, 1); err != nil {
			t.Fatal(err)
		}
	}
	r.stop()
	r = newRigWith(t, actors.Config{Store: store, Logger: slog.New(slog.NewTextHandler(log, nil))}, accounts())
	for _, key := range []string{"alice", "bob", "alice"} {
		_, err := deposit.Call(ctx, r, key, 1)
		wantFailure(t, err, failure.StateTooNew, key)
	}
	r.stop()
	if n := strings.Count(log.String(), "STATE_TOO_NEW"); n != 1 || strings.Contains(log.String(), "level=ERROR") {
		t.Errorf("%d lines in\n%s", n, log)
	}
}

// TestStoredAs checks that states and stored results are found under a kind's old name.
func TestStoredAs(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), newStore()
	r := swap(t, nil, store, accounts())
	n, err := deposit.IdempotencyKey("one").Call(ctx, r, "alice", 5)
	wantNumber(t, "deposit", n, 5, err)

	renamed := grains.Write[int64, int64]("bank.Account", "Deposit")
	r = swap(t, r, store, grains.New("bank.Account", grains.OnWrite(renamed, (*account).Deposit)).StoredAs("Account"))
	for _, m := range []grains.WriteMethod[int64, int64]{deposit, renamed} {
		n, err = m.IdempotencyKey("one").Call(ctx, r, "alice", 5)
		wantNumber(t, "repeat", n, 5, err)
	}
	n, err = renamed.Call(ctx, r, "alice", 1)
	wantNumber(t, "by the new name", n, 6, err)
	n, err = deposit.Call(ctx, r, "alice", 1)
	wantNumber(t, "by the old name", n, 7, err)

	r = swap(t, r, store, accounts())
	n, err = deposit.Call(ctx, r, "alice", 1)
	wantNumber(t, "by old code", n, 8, err)
}

// TestAnotherTypeOnReload checks that the error names both the stored type and the expected type.
func TestAnotherTypeOnReload(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), newStore()
	r := swap(t, nil, store, places(), accounts())
	if _, err := move.Call(ctx, r, "here", &quernv1.StreamOrigin{Shard: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := deposit.Call(ctx, r, "alice", 1); err != nil {
		t.Fatal(err)
	}
	count := grains.Write[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.v1.Place", "Count")
	r = swap(t, r, store, grains.New("test.v1.Place", grains.OnWrite(count, echo[quernv1.CounterEvent, *grains.Turn, *quernv1.CounterEvent])),
		grains.New("Account", grains.OnWrite(deposit, echo[struct{ Balance string }, *grains.Turn, int64])))
	_, err := count.Call(ctx, r, "here", nil)
	wantFailure(t, err, failure.Internal, "test.v1.Place/here is stored as a quern.v1.StreamOrigin, but the kind's state type is CounterEvent")
	_, err = deposit.Call(ctx, r, "alice", 1)
	wantFailure(t, err, failure.Internal, "Account/alice cannot be read: json: cannot unmarshal number into Go struct field .Balance of type string")

	said := grains.Write[int64, int64]("test.v1.Place", "Say")
	upgrade := grains.Upgrade(1, func(*quernv1.CounterEvent, *account) error { return nil })
	r = swap(t, r, store, grains.New("test.v1.Place", grains.OnWrite(said, (*account).Deposit), upgrade))
	_, err = said.Call(ctx, r, "here", 1)
	wantFailure(t, err, failure.Internal, "test.v1.Place/here is stored as a quern.v1.StreamOrigin, but the kind's state type is CounterEvent")
}
