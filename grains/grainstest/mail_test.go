package grainstest_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A purse pays other purses by sending messages. It also records its reminders.
type purse struct {
	Cents    int64
	Payments int
	Reminded []time.Time
}

type payment struct {
	To    string
	Cents int64
}

const closed = failure.Refusal("CLOSED")

var (
	put    = grains.Write[int64, int64]("Purse", "Put")
	pay    = grains.Write[payment, int64]("Purse", "Pay")
	remind = grains.Write[string, struct{}]("Purse", "Remind")
	forget = grains.Write[string, struct{}]("Purse", "Forget")
	show   = grains.Read[struct{}, purse]("Purse", "Look")
)

func purses(more ...grains.Part[purse]) *grains.Kind {
	return grains.New("Purse", append([]grains.Part[purse]{
		grains.OnWrite(put, func(p *purse, t *grains.Turn, cents int64) (int64, error) {
			if t.Key() == "closed" {
				return 0, closed.Refuse("%s takes nothing", t.Key())
			}
			p.Cents += cents
			p.Payments++
			return p.Cents, nil
		}),
		grains.OnWrite(pay, func(p *purse, t *grains.Turn, to payment) (int64, error) {
			p.Cents -= to.Cents
			put.Send(t, to.To, to.Cents)
			return p.Cents, nil
		}),
		// Remind starts a daily reminder.
		grains.OnWrite(remind, func(p *purse, t *grains.Turn, name string) (struct{}, error) {
			p.Reminded = append(p.Reminded, t.Due())
			remind.Send(t, t.Key(), name, grains.At(t.Due().Add(24*time.Hour)), grains.Named(name))
			return struct{}{}, nil
		}),
		grains.OnWrite(forget, func(_ *purse, t *grains.Turn, name string) (struct{}, error) {
			t.Cancel(name)
			return struct{}{}, nil
		}),
		grains.OnRead(show, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }),
	}, more...)...)
}

// payBack refunds a refused payment.
func payBack(p *purse, _ *grains.Turn, r grains.Refused[int64]) error {
	if !errors.Is(r.Why, closed) || r.To != "closed" || len(r.ID) != 26 {
		return fmt.Errorf("refused by %s, %s: %w", r.To, r.ID, r.Why)
	}
	p.Cents += r.In
	return nil
}

func lookAt(t *testing.T, w *grainstest.World, key string) purse {
	t.Helper()
	p, err := show.Call(t.Context(), w, key, struct{}{})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// TestPaymentsSurviveEachCrash cuts the power at the first commit, then repeats the test with a
// power failure at the second commit, and so on. Each payment must arrive once, and a refused
// payment must be refunded.
func TestPaymentsSurviveEachCrash(t *testing.T) {
	t.Parallel()
	for commit := range 15 {
		ctx, w := t.Context(), grainstest.New(t, purses(grains.OnRefusal(put, payBack)))
		w.CrashAt(commit)
		for i, to := range []string{"bob", "carol", "closed", "bob"} {
			once := pay.IdempotencyKey(fmt.Sprint("order-", i))
			if _, err := once.Call(ctx, w, "alice", payment{to, 10}); err != nil {
				if _, err := once.Call(ctx, w, "alice", payment{to, 10}); err != nil {
					t.Errorf("crash at %d: %v", commit, err)
				}
			}
		}
		w.Settle()
		for key, want := range map[string]purse{"alice": {Cents: -30}, "bob": {Cents: 20, Payments: 2}, "carol": {Cents: 10, Payments: 1}} {
			if got := lookAt(t, w, key); got.Cents != want.Cents || got.Payments != want.Payments {
				t.Errorf("crash at %d: %s has %+v, want %+v", commit, key, got, want)
			}
		}
	}
}

// TestReminders checks that a daily reminder fires at the requested time, even after a power
// failure, until the grain cancels the reminder.
func TestReminders(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t, purses())
	if _, err := remind.Call(ctx, w, "alice", "statement"); err != nil {
		t.Fatal(err)
	}
	w.Advance(50 * time.Hour)
	w.Crash()
	w.Advance(24 * time.Hour)
	reminded := lookAt(t, w, "alice").Reminded
	if len(reminded) != 4 {
		t.Fatalf("reminded at %v", reminded)
	}
	for i, at := range reminded {
		if want := reminded[0].Add(time.Duration(i) * 24 * time.Hour); !at.Equal(want) {
			t.Errorf("reminded at %v, want %v", at, want)
		}
	}
	if _, err := forget.Call(ctx, w, "alice", "statement"); err != nil {
		t.Fatal(err)
	}
	w.Advance(100 * 24 * time.Hour)
	if n := len(lookAt(t, w, "alice").Reminded); n != 4 {
		t.Errorf("reminded %d times, want 4", n)
	}
}

// TestDeleteEndsReminders checks that Delete cancels a grain's reminders, including those set in
// the same turn. The grain's messages to other grains still arrive.
func TestDeleteEndsReminders(t *testing.T) {
	t.Parallel()
	leave := grains.Write[string, struct{}]("Purse", "Leave")
	ctx, w := t.Context(), grainstest.New(t, purses(grains.OnWrite(leave, func(p *purse, t *grains.Turn, heir string) (struct{}, error) {
		t.Delete()
		remind.Send(t, t.Key(), "again", grains.After(time.Hour))
		put.Send(t, heir, p.Cents)
		return struct{}{}, nil
	})))
	if _, err := put.Call(ctx, w, "alice", 5); err != nil {
		t.Fatal(err)
	}
	if _, err := remind.Call(ctx, w, "alice", "daily"); err != nil {
		t.Fatal(err)
	}
	if _, err := leave.Call(ctx, w, "alice", "bob"); err != nil {
		t.Fatal(err)
	}
	w.Advance(48 * time.Hour)
	if alice, bob := lookAt(t, w, "alice"), lookAt(t, w, "bob"); alice.Reminded != nil || bob.Cents != 5 {
		t.Errorf("alice has %+v, bob %+v", alice, bob)
	}
}

// messagesOf returns a grain's messages as "quern grain show" lists them.
func messagesOf(t *testing.T, w *grainstest.World, key string) (shown []shownMessage) {
	t.Helper()
	if err := json.Unmarshal(ask(t, w, invoke.GrainRead, invoke.GrainMessages, key, ""), &shown); err != nil {
		t.Fatal(err)
	}
	return shown
}

type shownMessage struct {
	ID, Status, Method, From, To, Name, Why string
	Request                                 json.RawMessage
	Failures                                int
}

func ask(t *testing.T, w *grainstest.World, way *handles.Method, method, key, id string) []byte {
	t.Helper()
	request, err := json.Marshal(id)
	if err != nil {
		t.Fatal(err)
	}
	var reply quernv1.GrainReply
	if err := w.Invoke(t.Context(), &handles.Operation{Method: way, Key: key, Reply: &reply, Request: &quernv1.GrainCommand{
		Kind: "Purse", Method: method, Key: key, Request: request, Encoding: quernv1.Encoding_ENCODING_JSON,
	}}); err != nil {
		t.Fatalf("%s of %s %s: %v", method, key, id, err)
	}
	return reply.GetReply()
}

// TestRefusedWithoutOnRefusal checks that a refused message is logged, and stays at its sender
// until an operator retries or drops the message.
func TestRefusedWithoutOnRefusal(t *testing.T) {
	t.Parallel()
	noted := &recorder{TB: t}
	ctx, w := t.Context(), grainstest.New(noted, purses())
	if _, err := pay.Call(ctx, w, "alice", payment{"closed", 7}); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Hour)
	if want := "alice's Put to closed was refused (CLOSED) and needs attention"; !noted.logged(want) {
		t.Errorf("%s does not say %q", noted.log, want)
	}
	w.Crash()
	for range 2 {
		shown := messagesOf(t, w, "alice")
		if len(shown) != 1 || shown[0].Status != "refused" || shown[0].To != "Purse/closed" || string(shown[0].Request) != "7" ||
			!strings.Contains(shown[0].Why, "closed takes nothing") {
			t.Fatalf("alice has %+v", shown)
		}
		ask(t, w, invoke.GrainWrite, invoke.GrainRetry, "alice", shown[0].ID)
		w.Settle()
	}
	ask(t, w, invoke.GrainWrite, invoke.GrainDrop, "alice", messagesOf(t, w, "alice")[0].ID)
	w.Crash()
	if shown := messagesOf(t, w, "alice"); len(shown) != 0 {
		t.Errorf("alice still has %+v", shown)
	}
}

// TestFailingReceiver checks that a message whose handler fails blocks later messages from the
// same sender, however often it fails. Other senders are not affected. The message
// is applied once its handler succeeds.
func TestFailingReceiver(t *testing.T) {
	t.Parallel()
	var broken atomic.Bool
	broken.Store(true)
	kind := grains.New("Purse",
		grains.OnWrite(put, func(p *purse, _ *grains.Turn, cents int64) (int64, error) {
			if cents == 13 && broken.Load() {
				return 0, errors.New("unlucky")
			}
			p.Cents += cents
			p.Payments++
			return p.Cents, nil
		}),
		grains.OnWrite(pay, func(_ *purse, t *grains.Turn, to payment) (int64, error) {
			put.Send(t, to.To, to.Cents)
			return 0, nil
		}),
		grains.OnRead(show, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }))
	ctx, w := t.Context(), grainstest.New(t, kind)
	for _, p := range []struct {
		from  string
		cents int64
	}{{"alice", 13}, {"alice", 1}, {"carol", 100}} {
		if _, err := pay.Call(ctx, w, p.from, payment{"bob", p.cents}); err != nil {
			t.Fatal(err)
		}
	}
	w.Advance(time.Minute)
	if got := lookAt(t, w, "bob").Cents; got != 100 {
		t.Errorf("bob has %d, want what carol has sent", got)
	}
	if shown := messagesOf(t, w, "bob"); len(shown) != 2 || shown[0].Status != "failed" || !strings.Contains(shown[0].Why, "unlucky") {
		t.Errorf("bob has %+v", shown)
	}
	w.Advance(time.Hour)
	if got := lookAt(t, w, "bob").Cents; got != 100 {
		t.Errorf("bob has %d, want what alice has sent later to wait", got)
	}
	broken.Store(false)
	w.Advance(5 * time.Minute)
	if got := lookAt(t, w, "bob").Cents; got != 114 {
		t.Errorf("bob has %d, want all", got)
	}
}

// TestTooManyMessages checks that a grain that sends messages endlessly is stopped, and that the
// recipient of those messages keeps working.
func TestTooManyMessages(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t, purses())
	var err error
	sent := 0
	for ; err == nil && sent < 2000; sent++ {
		_, err = pay.Call(ctx, w, "alice", payment{"closed", 1})
	}
	if !errors.Is(err, failure.Overloaded) || sent != 1001 {
		t.Errorf("call %d: %v; want OVERLOADED for the 1,001st", sent, err)
	}
	if _, err := pay.Call(ctx, w, "carol", payment{"bob", 1}); err != nil {
		t.Error(err)
	}
	wantStuck(t, w, 1000)
}

// TestLargeMessages checks that a turn fails if its messages would total more than 1 MiB, because
// no shard could accept that much.
func TestLargeMessages(t *testing.T) {
	t.Parallel()
	type order struct{ Messages, Bytes int }
	take, send := grains.Write[string, int]("Large", "Take"), grains.Write[order, int]("Large", "Send")
	ctx, w := t.Context(), grainstest.New(t, grains.New("Large",
		grains.OnWrite(take, func(_ *struct{ N int }, _ *grains.Turn, _ string) (int, error) { return 0, nil }),
		grains.OnWrite(send, func(_ *struct{ N int }, t *grains.Turn, o order) (int, error) {
			for range o.Messages {
				take.Send(t, "bob", strings.Repeat("a", o.Bytes))
			}
			return o.Messages, nil
		})))
	for o, good := range map[order]bool{{1, 1<<20 - 2}: true, {1, 1 << 20}: false, {20, 60_000}: false, {17, 60_000}: true} {
		_, err := send.Call(ctx, w, "alice", o)
		if good != (err == nil) || err != nil && !strings.Contains(err.Error(), "the turn would send more than 1 MiB") {
			t.Errorf("%+v: %v", o, err)
		}
		w.Settle()
	}
}

// TestMessagesWaitForRoom has a message whose handler must send another message, but cannot
// because of a limit. The first message must be handled soon after the grain is allowed to send
// again.
func TestMessagesWaitForRoom(t *testing.T) {
	t.Parallel()
	commission := grains.Write[payment, int64]("Purse", "Commission")
	ctx, w := t.Context(), grainstest.New(t, purses(grains.OnWrite(commission, func(_ *purse, t *grains.Turn, p payment) (int64, error) {
		pay.Send(t, "alice", p)
		return 0, nil
	})))
	for range 10_000 {
		if _, err := commission.Call(ctx, w, "carol", payment{"closed", 1}); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		if _, err := commission.Call(ctx, w, "carol", payment{"bob", 1}); err != nil {
			t.Fatal(err)
		}
	}
	w.Advance(24 * time.Hour)
	if got := lookAt(t, w, "bob").Cents; got != 0 {
		t.Errorf("bob has %d before there is room", got)
	}
	ask(t, w, invoke.GrainWrite, invoke.GrainDrop, "alice", messagesOf(t, w, "alice")[0].ID)
	w.Advance(time.Minute)
	if got := lookAt(t, w, "bob").Cents; got != 2 {
		t.Errorf("bob has %d, want 2", got)
	}
	wantStuck(t, w, 9999)
}

// TestMessageToSlowHandler checks that a message's slow handler runs again with the same ID after
// a power failure. Both the handler's state change and the external call that uses the ID take
// effect once.
func TestMessageToSlowHandler(t *testing.T) {
	t.Parallel()
	charge := grains.Write[int64, int64]("Purse", "Charge")
	order := grains.Write[int64, struct{}]("Purse", "Order")
	for commit := range 8 {
		var charged sync.Map // the bank's charges, by ID
		kind := grains.New("Purse",
			grains.OnWrite(charge, func(p *purse, t *grains.SlowTurn, cents int64) (int64, error) {
				if cents > 100 {
					return 0, closed.Refuse("too much")
				}
				charged.Store(t.ID(), cents)
				p.Cents += cents
				p.Payments++
				return p.Cents, nil
			}),
			grains.OnWrite(order, func(_ *purse, t *grains.Turn, cents int64) (struct{}, error) {
				charge.Send(t, "bob", cents)
				return struct{}{}, nil
			}),
			grains.OnRefusal(charge, func(p *purse, _ *grains.Turn, r grains.Refused[int64]) error {
				p.Cents -= r.In
				return nil
			}),
			grains.OnRead(show, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }))
		ctx, w := t.Context(), grainstest.New(t, kind)
		w.CrashAt(commit)
		for i, cents := range []int64{5, 500, 7} {
			once := order.IdempotencyKey(strconv.Itoa(i))
			if _, err := once.Call(ctx, w, "alice", cents); err != nil {
				if _, err := once.Call(ctx, w, "alice", cents); err != nil {
					t.Errorf("crash at %d: %v", commit, err)
				}
			}
		}
		w.Advance(time.Minute)
		ids := 0
		charged.Range(func(any, any) bool { ids++; return true })
		bob, alice := lookAt(t, w, "bob"), lookAt(t, w, "alice")
		if bob.Cents != 12 || bob.Payments != 2 || alice.Cents != -500 || ids != 2 {
			t.Errorf("crash at %d: bob has %+v, alice %+v, the bank has charged %d times; waiting at bob: %+v",
				commit, bob, alice, ids, messagesOf(t, w, "bob"))
		}
	}
}
