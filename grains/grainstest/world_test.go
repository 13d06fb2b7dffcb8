package grainstest_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type account struct {
	Balance int64
	Owner   struct{ Names []string }

	seen int `json:"-"` // not stored
}

var (
	deposit = grains.Write[int64, int64]("Account", "Deposit")
	rename  = grains.Write[[]string, int]("Account", "Rename")
	get     = grains.Read[string, int64]("Account", "Get")
)

func (a *account) deposit(_ *grains.Turn, cents int64) (int64, error) {
	a.seen++
	a.Balance += cents
	return a.Balance + 1000*int64(a.seen), nil
}

// get is a read handler that wrongly changes the state. The request says which part to change.
func (a *account) get(_ *grains.View, change string) (int64, error) {
	switch change {
	case "balance":
		a.Balance++
	case "name":
		a.Owner.Names[0] = "Bob"
	case "error":
		a.Balance++
		return 0, failure.Refusal("NO")
	}
	return a.Balance, nil
}

// accounts returns a kind that retains the slice of names from its last request, although a
// kind must never retain part of a request.
func accounts(kept *[]string) *grains.Kind {
	return grains.New("Account", grains.OnWrite(deposit, (*account).deposit), grains.OnRead(get, (*account).get),
		grains.OnWrite(rename, func(a *account, _ *grains.Turn, names []string) (int, error) {
			a.Owner.Names = names // allowed, because the state is stored before the request is overwritten
			*kept = names
			return len(names), nil
		}))
}

// A recorder is a testing.TB that records failures instead of reporting them.
type recorder struct {
	testing.TB

	mu     sync.Mutex
	failed []string
	log    []byte
}

// Output and Write capture the log.
func (r *recorder) Output() io.Writer { return r }

func (r *recorder) Write(line []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log = append(r.log, line...)
	return len(line), nil
}

// logged reports whether the log contains the given text.
func (r *recorder) logged(text string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Contains(r.log, []byte(text))
}

func (r *recorder) Errorf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = append(r.failed, fmt.Sprintf(format, args...))
}

func (r *recorder) Fatal(args ...any) {
	r.Errorf("%s", fmt.Sprint(args...))
	runtime.Goexit()
}

// took returns the failures that were recorded since the last call.
func (r *recorder) took() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := strings.Join(r.failed, "\n")
	r.failed = nil
	return all
}

// TestWorld runs a kind whose bugs only a World's strict checks reveal.
func TestWorld(t *testing.T) {
	t.Parallel()
	var kept []string
	ctx, noted := t.Context(), &recorder{TB: t}
	w := grainstest.New(noted, accounts(&kept))
	for want := int64(1005); want < 1020; want += 5 { // the reply includes 1000 * account.seen, a field that must be reset between calls
		if n, err := deposit.Call(ctx, w, "alice", 5); n != want || err != nil {
			t.Errorf("deposit: %d, %v; want %d", n, err, want)
		}
	}
	for range 2 {
		if n, err := rename.IdempotencyKey("id").Call(ctx, w, "alice", []string{"Alice", "A."}); n != 2 || err != nil {
			t.Error(n, err)
		}
	}
	if got := fmt.Sprint(kept); got != "[overwritten after its call overwritten after its call]" {
		t.Errorf("the kept request is %s", got)
	}
	if n, err := get.Call(ctx, w, "alice", ""); n != 15 || err != nil {
		t.Error(n, err)
	}
	if failed := noted.took(); failed != "" {
		t.Errorf("the test failed: %s", failed)
	}
	for _, tt := range []struct{ change, want string }{
		{"balance", "Get changed Account/alice: Balance 15 → 16"},
		{"name", `Get changed Account/alice: Owner.Names[0] "Alice" → "Bob"`},
		{"error", "Get changed Account/alice: Balance 16 → 17"},
	} {
		_, _ = get.Call(ctx, w, "alice", tt.change)
		if failed := noted.took(); failed != tt.want {
			t.Errorf("the test failed with %q, want %q", failed, tt.want)
		}
	}
}

// TestWorldOfMessages is like TestWorld, for a protobuf kind, whose 64-bit integers are strings in
// JSON.
func TestWorldOfMessages(t *testing.T) {
	t.Parallel()
	var kept []*storev1.GuardMark
	add := grains.Write[*storev1.GuardMark, *storev1.GuardRecord]("test.v1.Marks", "Add")
	look := grains.Read[*storev1.GuardMark, *storev1.GuardRecord]("test.v1.Marks", "Look")
	ctx, noted := t.Context(), &recorder{TB: t}
	w := grainstest.New(noted, grains.New("test.v1.Marks",
		grains.OnWrite(add, func(s *storev1.GuardRecord, _ *grains.Turn, in *storev1.GuardMark) (*storev1.GuardRecord, error) {
			s.Marks, kept = append(s.Marks, in), append(kept, in)
			return s, nil
		}),
		grains.OnRead(look, func(s *storev1.GuardRecord, _ *grains.View, _ *storev1.GuardMark) (*storev1.GuardRecord, error) {
			s.Marks[0].Token++
			return s, nil
		})))
	got, err := add.Call(ctx, w, "here", &storev1.GuardMark{Lock: "l", Token: 5})
	if err != nil || got.GetMarks()[0].GetToken() != 5 || kept[0].GetLock() != "overwritten after its call" {
		t.Errorf("%v, %v; kept %v", got, err, kept)
	}
	if failed := noted.took(); failed != "" {
		t.Errorf("the test failed: %s", failed)
	}
	if _, err := look.Call(ctx, w, "here", nil); err != nil {
		t.Error(err)
	}
	if failed := noted.took(); failed != "Look changed test.v1.Marks/here: marks[0].token 5 → 6" {
		t.Errorf("the test failed with %q", failed)
	}
}

// A percent decodes to a hundredth of the value that was encoded.
type percent float64

func (p percent) MarshalText() ([]byte, error) { return fmt.Append(nil, float64(p)), nil }

func (p *percent) UnmarshalText(b []byte) error {
	var n float64
	_, err := fmt.Sscan(string(b), &n)
	*p = percent(n / 100)
	return err
}

// TestStatesThatChangeOnTheWay checks that a call fails if the grain's state would decode to a
// different value.
func TestStatesThatChangeOnTheWay(t *testing.T) {
	t.Parallel()
	set := grains.Write[float64, float64]("Rate", "Set")
	w := grainstest.New(t, grains.New("Rate", grains.OnWrite(set, func(s *struct{ Rate percent }, _ *grains.Turn, in float64) (float64, error) {
		s.Rate = percent(in)
		return in, nil
	})))
	_, err := set.Call(t.Context(), w, "here", 200)
	if want := `percent that is written as "200" and read back as "2" in Rate`; !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

// A label is an index into a global slice of texts, so a rollback cannot restore the label's text.
type label int

var labels = []string{"", "first"}

func (l label) MarshalText() ([]byte, error) { return []byte(labels[l]), nil }

func (l *label) UnmarshalText(b []byte) error {
	*l = label(slices.Index(labels, string(b)))
	return nil
}

// TestRefusalsThatChangeTheState checks that a World fails the test if a refused call is not
// rolled back.
func TestRefusalsThatChangeTheState(t *testing.T) {
	t.Parallel()
	relabel := grains.Write[string, bool]("Box", "Relabel")
	noted := &recorder{TB: t}
	w := grainstest.New(noted, grains.New("Box", grains.OnWrite(relabel, func(s *struct{ Label label }, _ *grains.Turn, text string) (bool, error) {
		s.Label = 1
		if text == "" {
			return true, nil
		}
		labels[1] = text
		return false, failure.Refusal("NO")
	})))
	for _, text := range []string{"", "second"} {
		_, _ = relabel.Call(t.Context(), w, "here", text)
	}
	labels[1] = "first"
	if failed := noted.took(); failed != `Relabel of Box/here failed or was refused, but still changed the state: Label "first" → "second"` {
		t.Errorf("the test failed with %q", failed)
	}
}

// TestMistakesFailTheTest checks that New fails the test with a description of an invalid kind.
func TestMistakesFailTheTest(t *testing.T) {
	t.Parallel()
	noted, done := &recorder{TB: t}, make(chan struct{})
	go func() {
		defer close(done)
		grainstest.New(noted, grains.New[account]("Account"))
	}()
	<-done
	if failed := noted.took(); !strings.Contains(failed, "Account has no handlers") {
		t.Errorf("the test failed with %q", failed)
	}
}

// TestLargeStatesAreLogged checks that a state is logged when it exceeds 64 KiB, well before the
// state reaches the size limit.
func TestLargeStatesAreLogged(t *testing.T) {
	t.Parallel()
	noted := &recorder{TB: t}
	w := grainstest.New(noted, accounts(new([]string)))
	for _, kib := range []int{63, 65} {
		if _, err := rename.Call(t.Context(), w, "alice", []string{strings.Repeat("a", kib<<10)}); err != nil {
			t.Error(err)
		}
		if logged := noted.logged("a grain's state is large"); logged != (kib > 64) {
			t.Errorf("%d KiB: logged is %v", kib, logged)
		}
	}
}

// TestWorldHasAllOfANode checks that a World has the built-in kinds and reports an unknown kind as
// a node does.
func TestWorldHasAllOfANode(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t, accounts(new([]string)))
	if n, err := handles.NewCounter(w, "hits").Add(ctx, 2); n != 2 || err != nil {
		t.Error(n, err)
	}
	_, err := grains.Write[int64, int64]("Acount", "Deposit").Call(ctx, w, "alice", 1)
	if want := "quern: UNKNOWN_KIND: grainstest does not serve kind Acount (it serves Account); add the kind to Config.Kinds"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	_, err = deposit.Call(ctx, grainstest.New(t), "alice", 1)
	if !errors.Is(err, failure.UnknownKind) || !strings.Contains(err.Error(), "(it serves only the built-in kinds)") {
		t.Error(err)
	}
}

// TestTimeOfABubble checks that handlers see the time of the synctest bubble in which a World
// runs.
func TestTimeOfABubble(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		when := grains.Read[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.v1.Clock", "When")
		w := grainstest.New(t, grains.New("test.v1.Clock",
			grains.OnRead(when, func(_ *quernv1.CounterEvent, t *grains.View, _ *quernv1.CounterEvent) (*quernv1.CounterEvent, error) {
				return &quernv1.CounterEvent{Value: t.Now().Unix()}, nil
			})))
		first, err := when.Call(t.Context(), w, "here", nil)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		then, err := when.Call(t.Context(), w, "here", nil)
		if got := then.GetValue() - first.GetValue(); got != 3600 || err != nil {
			t.Errorf("%d s have passed, %v", got, err)
		}
	})
}

// TestLostHandler checks that a handler that does not return in time is abandoned, as on a node,
// and that the handler's grain keeps the previous state.
func TestLostHandler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hang := grains.Write[int64, int64]("Account", "Hang")
		w := grainstest.New(t, grains.New("Account", grains.OnWrite(deposit, (*account).deposit),
			grains.OnWrite(hang, func(a *account, _ *grains.Turn, cents int64) (int64, error) {
				a.Balance += cents
				time.Sleep(10 * time.Second)
				a.Balance += cents
				return 0, nil
			})))
		if _, err := deposit.Call(t.Context(), w, "alice", 5); err != nil {
			t.Fatal(err)
		}
		if _, err := hang.Call(t.Context(), w, "alice", 100); !errors.Is(err, failure.OutcomeUnknown) {
			t.Errorf("the lost call: %v", err)
		}
		time.Sleep(time.Minute)
		if n, err := deposit.Call(t.Context(), w, "alice", 5); n != 1010 || err != nil {
			t.Errorf("%d, %v; want 10 in the account", n, err)
		}
	})
}
