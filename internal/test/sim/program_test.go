package sim_test

import (
	"fmt"
	"strconv"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// This file defines the program that the nodes run. Accounts send payments as messages to each
// other, to vaults and to tellers. Handlers record any violations in their state, so that only
// committed turns count.
//
// Each client call has its order's ID as metadata, which must reach all handlers that the call causes.
// Those handlers also check their caller.
//
// The newer program adds the kind Vault and the method Account/Bonus.

const (
	overdraft = 100_000

	overdrawn = failure.Refusal("OVERDRAWN")
	declined  = failure.Refusal("DECLINED")
)

// An account is the state of accounts, vaults and tellers. The three kinds use different keys.
type account struct {
	Cents int64
	// The IDs of the operations that were applied to this grain.
	Applied []int
	// These maps count the numbered messages that were sent to and received from each other grain.
	Sent, Seen map[string]int
	// The number of this grain's payments that are expected to be refused and have not returned
	// yet.
	Declining int
	// The first field holds the IDs of the payments that this grain handed to a teller. The second
	// holds the IDs of the payments that tellers delivered to this grain.
	Wired, Deposits []int
	// The due time of each pending reminder.
	Reminders map[int]time.Time
	Lead      time.Duration // from the orders of the reminders
	Wrong     []string
}

// An order is a client's request.
type order struct {
	ID    int
	To    string
	Cents int64
	Times int           // how many payments to send
	Via   string        // the teller that handles a wire transfer
	Takes time.Duration // the duration of a teller's work, or a reminder's delay
	Lead  time.Duration // the most by which a reminder may be early, because clocks are wrong
}

// A payment is a message. For each pair of grains, Number counts up from 1. A payment with Number
// 0 must be refused.
type payment struct {
	From   string
	Number int
	Cents  int64
	Order  string // the metadata "order" of the turn that sent the payment
}

type none = struct{}

var (
	pay        = grains.Write[order, none]("Account", "Pay")
	payInVain  = grains.Write[order, none]("Account", "PayInVain")
	save       = grains.Write[order, none]("Account", "Save")
	wire       = grains.Write[order, none]("Account", "Wire")
	remind     = grains.Write[order, none]("Account", "Remind")
	credit     = grains.Write[payment, none]("Account", "Credit")
	bonus      = grains.Write[payment, none]("Account", "Bonus")
	receipt    = grains.Write[payment, none]("Account", "Receipt")
	deposit    = grains.Write[order, none]("Account", "Deposit")
	ring       = grains.Write[int, none]("Account", "Ring")
	store      = grains.Write[payment, none]("Vault", "Store")
	forward    = grains.Write[order, none]("Teller", "Forward")
	showMethod = map[byte]grains.ReadMethod[none, account]{ // by the first letter of the key
		'a': grains.Read[none, account]("Account", "Show"),
		'v': grains.Read[none, account]("Vault", "Show"),
		't': grains.Read[none, account]("Teller", "Show"),
	}
)

// program returns the kinds of the newer or the older program.
func program(upgraded bool) []*grains.Kind {
	parts := []grains.Part[account]{
		grains.OnWrite(payInVain, (*account).payInVain),
		grains.OnWrite(save, paying(store)),
		grains.OnWrite(wire, (*account).wire),
		grains.OnWrite(remind, (*account).remind),
		grains.OnWrite(credit, (*account).credit).Internal(),
		grains.OnWrite(receipt, (*account).receive).Internal(),
		grains.OnWrite(deposit, (*account).deposit).Internal(),
		grains.OnWrite(ring, (*account).ring).Internal(),
		grains.OnRefusal(credit, (*account).creditRefused),
		grains.OnRefusal(forward, (*account).forwardRefused),
		grains.OnRead(showMethod['a'], (*account).show),
	}
	teller := grains.New("Teller", grains.OnWrite(forward, (*account).forward), grains.OnRead(showMethod['t'], (*account).show))
	if !upgraded {
		return []*grains.Kind{teller, grains.New("Account", append(parts, grains.OnWrite(pay, paying(credit)))...)}
	}
	return []*grains.Kind{
		teller,
		grains.New("Account", append(parts, grains.OnWrite(pay, paying(credit, bonus)), grains.OnWrite(bonus, (*account).credit))...),
		grains.New("Vault", grains.OnWrite(store, (*account).receive), grains.OnRead(showMethod['v'], (*account).show)),
	}
}

func (a *account) show(*grains.View, none) (account, error) { return *a, nil }

func (a *account) wrong(format string, args ...any) {
	if len(a.Wrong) < 3 {
		a.Wrong = append(a.Wrong, fmt.Sprintf(format, args...))
	}
}

// expect checks the metadata of a turn, and the key of its calling grain.
func (a *account) expect(t grains.AnyTurn, order, from string) {
	if t.Meta("order") != order || t.Caller().Key != from {
		a.wrong("a turn has the order %q and the caller %v, want the order %q and the grain %q", t.Meta("order"), t.Caller(), order, from)
	}
}

// debit deducts cents and records the order as applied.
func (a *account) debit(o order, cents int64) error {
	if a.Cents-cents < -overdraft {
		return overdrawn
	}
	a.Cents -= cents
	a.Applied = append(a.Applied, o.ID)
	return nil
}

// send sends the next numbered message to a grain.
func (a *account) send(t *grains.Turn, by grains.WriteMethod[payment, none], to string, cents int64) {
	if a.Sent == nil {
		a.Sent = make(map[string]int)
	}
	a.Sent[to]++
	by.Send(t, to, payment{t.Key(), a.Sent[to], cents, t.Meta("order")})
}

// paying returns a handler that sends payments, alternating between the given methods.
func paying(methods ...grains.WriteMethod[payment, none]) func(*account, *grains.Turn, order) (none, error) {
	return func(a *account, t *grains.Turn, o order) (none, error) {
		a.expect(t, strconv.Itoa(o.ID), "")
		if err := a.debit(o, o.Cents*int64(o.Times)); err != nil {
			return none{}, err
		}
		for i := range o.Times {
			a.send(t, methods[(o.ID+i)%len(methods)], o.To, o.Cents)
		}
		return none{}, nil
	}
}

func (a *account) receive(t *grains.Turn, p payment) (none, error) {
	a.expect(t, p.Order, p.From)
	if a.Seen == nil {
		a.Seen = make(map[string]int)
	}
	if last := a.Seen[p.From]; p.Number != last+1 {
		a.wrong("message %d of %s came after message %d", p.Number, p.From, last)
	}
	a.Seen[p.From] = p.Number
	a.Cents += p.Cents
	return none{}, nil
}

func (a *account) credit(t *grains.Turn, p payment) (none, error) {
	if p.Number == 0 {
		return none{}, declined
	}
	a.send(t, receipt, p.From, 0)
	return a.receive(t, p)
}

func (a *account) payInVain(t *grains.Turn, o order) (none, error) {
	if err := a.debit(o, o.Cents); err != nil {
		return none{}, err
	}
	a.Declining++
	credit.Send(t, o.To, payment{From: t.Key(), Cents: o.Cents})
	return none{}, nil
}

func (a *account) creditRefused(_ *grains.Turn, r grains.Refused[payment]) error {
	if r.In.Number != 0 {
		a.wrong("message %d to %s came back: %v", r.In.Number, r.To, r.Why)
	}
	a.Declining--
	a.Cents += r.In.Cents
	return nil
}

func (a *account) wire(t *grains.Turn, o order) (none, error) {
	if err := a.debit(o, o.Cents); err != nil {
		return none{}, err
	}
	a.Wired = append(a.Wired, o.ID)
	forward.Send(t, o.Via, o)
	return none{}, nil
}

// forwardRefused refunds a wire transfer that a teller has refused. A teller refuses messages when
// its backlog has grown too long, which happens if the teller's own calls to other grains keep
// failing.
func (a *account) forwardRefused(t *grains.Turn, r grains.Refused[order]) error {
	a.expect(t, strconv.Itoa(r.In.ID), r.To)
	a.book(r.In)
	return nil
}

// This slow handler calls another grain. Clients also call this handler directly.
func (a *account) forward(t *grains.SlowTurn, o order) (none, error) {
	work := time.NewTimer(o.Takes)
	defer work.Stop()
	if _, err := deposit.Call(grains.WithUser(t, "clerk"), t, o.To, o); err != nil {
		return none{}, err
	}
	select {
	case <-work.C:
		return none{}, nil
	case <-t.Done():
		return none{}, t.Err()
	}
}

func (a *account) deposit(t *grains.Turn, o order) (none, error) {
	a.expect(t, strconv.Itoa(o.ID), o.Via)
	if t.Caller().User != "clerk" {
		a.wrong("deposit %d has the user %q", o.ID, t.Caller().User)
	}
	a.book(o)
	return none{}, nil
}

func (a *account) book(o order) {
	a.Cents += o.Cents
	a.Deposits = append(a.Deposits, o.ID)
}

func (a *account) remind(t *grains.Turn, o order) (none, error) {
	if a.Reminders == nil {
		a.Reminders = make(map[int]time.Time)
	}
	a.Reminders[o.ID] = t.Now().Add(o.Takes)
	a.Lead = o.Lead
	ring.Send(t, t.Key(), o.ID, grains.After(o.Takes))
	return none{}, a.debit(o, 0)
}

func (a *account) ring(t *grains.Turn, id int) (none, error) {
	// The grain's clock counts whole milliseconds, so that clock may be slightly ahead of the
	// machine's clock.
	switch due, set := a.Reminders[id]; {
	case !set:
		a.wrong("reminder %d came twice, or was never set", id)
	case t.Now().Before(due) || time.Until(due) > a.Lead+2*time.Millisecond:
		a.wrong("reminder %d came %v early, and %v by the grain's clock", id, time.Until(due), due.Sub(t.Now()))
	}
	a.expect(t, strconv.Itoa(id), t.Key())
	delete(a.Reminders, id)
	return none{}, nil
}
