package declared

import (
	"net/url"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Account holds the money of one customer.
//
//quern:kind
type Account struct {
	Cents  int64
	Tags   []string
	Closed bool
	Notes  []string
}

// Payment is a request to move "money".
type Payment struct {
	// To is the key of the recipient.
	To    string
	Cents int64 // the amount
	Local bool  `json:"-"` // is not sent
}

// The refusals of an account.
const (
	NoFunds  = failure.Refusal("NO_FUNDS")
	IsClosed = failure.Refusal("CLOSED")
)

// Cards charges a card.
type Cards func(cents int64) error

// The collections of an account.
var (
	Payments = grains.NewFeed[Payment](AccountKind, "payments").Public().KeepFor(time.Hour)
	Totals   = grains.NewTable[string, int64](AccountKind, "totals")
)

// Deposit adds money, and returns the balance.
//
//quern:refuses IsClosed
func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	if a.Closed {
		return 0, IsClosed
	}
	a.Cents += cents
	return a.Cents, nil
}

// Transfer sends money to another account.
//
//quern:name Pay
//quern:refuses NoFunds
func (a *Account) Transfer(t *grains.Turn, p Payment) error {
	a.record(t, p)
	a.Cents -= p.Cents
	if a.Cents < 0 {
		return NoFunds
	}
	SendToAccount(t, p.To).Deposit(p.Cents)
	sendToLedger(t, "all").Count(p.Cents)
	return nil
}

// record is a helper, although it has the signature of a handler.
func (*Account) record(t *grains.Turn, p Payment) {
	Payments.Append(t, p)
	total, _ := Totals.Get(t, p.To)
	Totals.Put(t, p.To, total+p.Cents)
}

func (a *Account) depositRefused(_ *grains.Turn, r grains.Refused[int64]) { a.Cents += r.In }

//quern:refused ledgerMethods.Count
func (a *Account) notCounted(_ *grains.Turn, r grains.Refused[int64]) error {
	a.Notes = append(a.Notes, "not counted: "+string(r.Why.Refusal()))
	return nil
}

// Subscribe starts a daily fee.
func (*Account) Subscribe(t *grains.Turn) {
	SendToAccount(t, t.Key()).fee(grains.Named("fee"), grains.Every(24*time.Hour))
}

//quern:internal
func (a *Account) fee(*grains.Turn) { a.Cents-- }

// Close makes the account refuse deposits.
func (a *Account) Close(*grains.Turn) { a.Closed = true }

// Tag takes and returns types of another package.
func (a *Account) Tag(_ *grains.Turn, values url.Values) url.Values {
	a.Tags = append(a.Tags, values["tag"]...)
	return url.Values{"tag": a.Tags}
}

// Balance returns the balance.
func (a *Account) Balance(*grains.View) int64 { return a.Cents }

// PaidTo returns the sum of the payments to one account.
func (*Account) PaidTo(v *grains.View, key string) int64 {
	total, _ := Totals.Get(v, key)
	return total
}

// Look returns the state.
func (a *Account) Look(*grains.View) Account { return *a }

// TopUp charges the card while the caller waits.
func (a *Account) TopUp(cards Cards, _ *grains.SlowTurn, cents int64) error {
	a.Cents += cents
	return cards(cents)
}

// Order charges the card in the background.
func (*Account) Order(t *grains.Turn, cents int64) {
	AccountTasks.Charge.Start(t, cents)
	AccountTasks.Warn.Start(t, struct{}{})
}

// Charge is one attempt to charge the card.
//
//quern:retries timeout=30s
func (*Account) Charge(cards Cards, _ *grains.TaskTurn, cents int64) (string, error) {
	return "receipt", cards(cents)
}

func (a *Account) chargeDone(_ *grains.Turn, r grains.Result[int64, string]) {
	if r.Err == nil {
		a.Cents += r.Request
		a.Notes = append(a.Notes, r.Reply)
	}
}

// Warn is a task whose result no method receives.
func (*Account) Warn(alarm func() error, _ *grains.TaskTurn) error { return alarm() }

// ByBalance has one value for each account.
//
//quern:index
func (a *Account) ByBalance() int64 { return a.Cents }

// ClosedWith has only the closed accounts.
//
//quern:index
func (a *Account) ClosedWith() (int64, bool) { return a.Cents, a.Closed }

// ByTag has any number of values.
//
//quern:index
//quern:name tags
func (a *Account) ByTag() parts { return a.Tags } //nolint:revive // the type must have an unexported name

// parts has the name of a variable in generated code.
type parts []string
