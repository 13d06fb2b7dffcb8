package grains_test

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const noFunds = failure.Refusal("NO_FUNDS")

// A cart is a state that is not flat.
type cart struct {
	Owner string           `json:"owner,omitempty"`
	Items map[string]int64 `json:"items"`
	Notes []string         `json:"notes"`
}

type item struct {
	Name  string `json:"name"`
	Count int64  `json:"count"`
}

var (
	put      = grains.Write[item, *cart]("Cart", "Put")
	withdraw = grains.Write[int64, int64]("Account", "Withdraw")
	balance  = grains.Read[struct{}, int64]("Account", "Balance")
	// Methods with protobuf states, both flat and non-flat.
	move  = grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Move")
	where = grains.Read[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.v1.Place", "Where")
	guard = grains.Write[*storev1.GuardMark, *storev1.GuardRecord]("test.v1.Guards", "Add")
)

func withdrawFrom(a *account, _ *grains.Turn, cents int64) (int64, error) {
	a.Balance -= cents
	if a.Balance < 0 {
		return 0, noFunds.Refuse("%d cents are missing", -a.Balance).With("missing", fmt.Sprint(-a.Balance))
	}
	return a.Balance, nil
}

func accounts(more ...grains.Part[account]) *grains.Kind {
	return grains.New("Account", append(more, grains.OnWrite(deposit, (*account).Deposit), grains.OnWrite(withdraw, withdrawFrom),
		grains.OnRead(balance, func(a *account, _ *grains.View, _ struct{}) (int64, error) { return a.Balance, nil }))...)
}

func carts(more ...grains.Part[cart]) *grains.Kind {
	return grains.New("Cart", append(more, grains.OnWrite(put, func(c *cart, _ *grains.Turn, in item) (*cart, error) {
		if c.Items == nil {
			c.Items = make(map[string]int64)
		}
		c.Items[in.Name] += in.Count
		c.Notes = append(c.Notes, in.Name+" <&> "+strconv.FormatInt(in.Count, 10))
		return c, nil
	}))...)
}

func places(more ...grains.Part[quernv1.StreamOrigin]) *grains.Kind {
	return grains.New("test.v1.Place", append(more,
		grains.OnWrite(move, func(s *quernv1.StreamOrigin, _ *grains.Turn, in *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			s.Shard += in.GetShard()
			s.Node = in.GetNode()
			return s, nil
		}),
		grains.OnRead(where, func(s *quernv1.StreamOrigin, _ *grains.View, _ *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			return s, nil
		}))...)
}

func guards() *grains.Kind {
	return grains.New("test.v1.Guards", grains.OnWrite(guard, func(s *storev1.GuardRecord, _ *grains.Turn, in *storev1.GuardMark) (*storev1.GuardRecord, error) {
		s.Marks = append(s.Marks, in)
		return s, nil
	}))
}

// This helper calls one grain for each sort of state. Its result does not depend on the current
// state, because all calls have idempotency keys.
func everything(ctx context.Context, to handles.Invoker) string {
	var b strings.Builder
	say := func(answer any, err error) { fmt.Fprintf(&b, "%v, %v\n", answer, err) }
	n, err := deposit.IdempotencyKey("in").Call(ctx, to, "alice", 100)
	say(n, err)
	n, err = withdraw.IdempotencyKey("out").Call(ctx, to, "alice", 130)
	say(n, err)
	c, err := put.IdempotencyKey("apples").Call(ctx, to, "bob", item{"apple", 2})
	say(*c, err)
	c, err = put.IdempotencyKey("pears").Call(ctx, to, "bob", item{"pear", 1})
	say(*c, err)
	p, err := move.IdempotencyKey("there").Call(ctx, to, "carol", &quernv1.StreamOrigin{Shard: 7, Node: "n7"})
	say([]any{p.GetShard(), p.GetNode(), p.GetEpoch()}, err)
	g, err := guard.IdempotencyKey("mark").Call(ctx, to, "dave", &storev1.GuardMark{Lock: "l", Token: 300})
	say([]any{len(g.GetMarks()), g.GetMarks()[0].GetLock(), g.GetMarks()[0].GetToken()}, err)
	return b.String()
}

// TestRecordsStayAsTheyAre compares the stored records with testdata/records.txt. No line of that
// file may ever change, because existing stores hold such records. Each line has a record's key
// and value, both quoted. The test also replays stored results from the file, which ensures that
// the hash of a request never changes.
func TestRecordsStayAsTheyAre(t *testing.T) {
	t.Parallel()
	golden, err := os.ReadFile("testdata/records.txt")
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) { // a synctest bubble always starts at the same time
		store := newStore()
		r := newRig(t, store, accounts(), carts(), places(), guards())
		answers := everything(t.Context(), r)
		r.stop()
		released, exact := withoutExactHashes(t, dump(t, store))
		if released != string(golden) {
			t.Errorf("these records are stored:\n%s", released)
		}
		if want := "32f7bbb48786e433 4e68fb81833761c8 69df27649abb3d93 37003c8633e80a56"; exact != want {
			t.Errorf("the exact hashes are %s, want %s", exact, want)
		}

		store = newStore()
		fill(t, store, string(golden))
		r = newRig(t, store, accounts(), carts(), places(), guards())
		if again := everything(t.Context(), r); again != answers {
			t.Errorf("after a restart the answers are\n%s, and were\n%s", again, answers)
		}
		if n, err := balance.Call(t.Context(), r, "alice", struct{}{}); n != 100 || err != nil {
			t.Errorf("the stored balance is %d, %v", n, err)
		}
		r.stop()
	})
}

// withoutExactHashes removes the field exact_hash from the stored results in a dump. Older
// releases ignore that field.
func withoutExactHashes(t *testing.T, lines string) (rest, hashes string) {
	t.Helper()
	for line := range strings.Lines(lines) {
		key, _ := strconv.QuotedPrefix(line)
		var kept storev1.OnceRecord
		if proto.Unmarshal(unquote(t, strings.TrimSpace(line[len(key):])), &kept) == nil && kept.GetExactHash() != 0 {
			hashes += fmt.Sprintf("%016x ", kept.GetExactHash())
			kept.ExactHash = 0
			value, err := proto.Marshal(&kept)
			if err != nil {
				t.Fatal(err)
			}
			line = fmt.Sprintf("%s %+q\n", key, value)
		}
		rest += line
	}
	return rest, strings.TrimSpace(hashes)
}

// dump returns all records of a store except timers.
func dump(t *testing.T, store storage.Store) string {
	t.Helper()
	var b strings.Builder
	err := store.Scan(t.Context(), 0, nil, []byte("t"), func(key, value []byte) bool {
		fmt.Fprintf(&b, "%+q %+q\n", key, value)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// fill writes records in the format that dump returns.
func fill(t *testing.T, store storage.Store, lines string) {
	t.Helper()
	batch := storage.Batch{Epoch: 1}
	for line := range strings.Lines(lines) {
		key, err := strconv.QuotedPrefix(line)
		if err != nil {
			t.Fatal(err)
		}
		value := strings.TrimSpace(line[len(key):])
		batch.Records = append(batch.Records, storage.Record{Key: unquote(t, key), Value: unquote(t, value)})
	}
	raised, err := store.Raise(t.Context(), []storage.Raise{{Epoch: 1}})
	if err != nil || !raised[0].OK {
		t.Fatal(raised, err)
	}
	if v := store.Commit(t.Context(), []storage.Batch{batch}); v[0].Status != storage.Done {
		t.Fatal(v)
	}
}

func unquote(t *testing.T, s string) []byte {
	t.Helper()
	text, err := strconv.Unquote(s)
	if err != nil {
		t.Fatal(err)
	}
	return []byte(text)
}
