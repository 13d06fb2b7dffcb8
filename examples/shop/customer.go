package main

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"maps"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Customer is the state of one customer. The grain's key is a hash of the email address.
//
//quern:kind
type Customer struct {
	Email, Salt string // Email is empty once the customer has left
	Password    []byte // a hash of the password
	Session     string // a hash of the token in the customer's cookie
	Cents       int64  // the balance of the wallet
	Organizer   bool   // the customer may see the totals
}

// Orders has a copy of each of the customer's orders, by ID.
var Orders = grains.NewTable[string, Order](CustomerKind, "orders")

// Login is the request of LogIn.
type Login struct{ Email, Password string }

// Account is what customers see of themselves.
type Account struct {
	Email  string
	Cents  int64
	Orders map[string]Order
}

// Sales is what the organizer's page shows.
type Sales struct {
	Organizer bool
	Totals    []grains.Total[Figure] `json:",omitempty"`
}

const (
	welcomeGift = 50_00 // play money; anyone can open more accounts

	BadLogin = failure.Refusal("BAD_LOGIN")
	NoFunds  = failure.Refusal("NO_FUNDS")
)

// hashRounds makes it slow to guess a password from its hash.
var hashRounds = 600_000

// LogIn checks the password, and returns the token of a new session. The first login opens the account.
// The handler is slow, so that hashing does not delay other grains.
//
//quern:refuses BadLogin
func (c *Customer) LogIn(t *grains.SlowTurn, in Login) (string, error) {
	if c.Salt == "" {
		*c = Customer{Email: in.Email, Salt: rand.Text(), Cents: welcomeGift}
	}
	hash, err := pbkdf2.Key(sha256.New, in.Password, []byte(c.Salt), hashRounds, sha256.Size)
	if err != nil {
		return "", err
	}
	matches := c.Password == nil || subtle.ConstantTimeCompare(hash, c.Password) == 1
	if c.Email == "" || len(in.Password) < 8 || !matches {
		return "", BadLogin.Refuse("the email address or the password is wrong")
	}
	token := rand.Text()
	c.Password, c.Session = hash, digest(token)
	CustomerTasks.Disconnect.Start(t, struct{}{}) // the new session replaces any other
	return token, nil
}

// LogOut ends the customer's session.
func (c *Customer) LogOut(t *grains.Turn) {
	c.Session = ""
	CustomerTasks.Disconnect.Start(t, struct{}{})
}

// Disconnect makes the customer's open pages prove their session again.
func (*Customer) Disconnect(t *grains.TaskTurn) error {
	return t.EndStreams(t.Key())
}

// HasSession reports whether a token is that of the current session.
func (c *Customer) HasSession(_ *grains.View, token string) bool {
	return c.Session == digest(token)
}

// Look returns the wallet and the orders.
func (c *Customer) Look(v *grains.View) Account {
	return Account{c.Email, c.Cents, maps.Collect(Orders.All(v))}
}

// Appoint gives or takes the role of an organizer. It is for operators, and is not open to browsers.
func (c *Customer) Appoint(_ *grains.Turn, organizer bool) { c.Organizer = organizer }

// Sales adds up the seats and the money of all orders, for each status. Only an organizer gets the totals.
func (c *Customer) Sales(q *grains.Query) (Sales, error) {
	if !c.Organizer {
		return Sales{}, nil
	}
	totals, err := OrderIndexes.Figures.SumBy(q, q, "Amount", "Status", "Name")
	return Sales{Organizer: true, Totals: totals}, err
}

// Pay takes the wallet's part of a new order. It refuses a customer who has left.
//
//quern:refuses NoFunds
func (c *Customer) Pay(t *grains.Turn, o Order) error {
	if o.Wallet > c.Cents || c.Email == "" {
		return NoFunds.Refuse("your wallet no longer has that much")
	}
	c.Cents -= o.Wallet
	o.Placed = t.Now()
	Orders.Put(t, o.ID, o)
	return nil
}

// Settle records how an order has ended. If it was canceled, the wallet gets its part back.
//
//quern:internal
func (c *Customer) Settle(t *grains.Turn, ended Order) {
	if o, ok := Orders.Get(t, ended.ID); ok {
		o.Status = ended.Status
		Orders.Put(t, o.ID, o)
		if o.Status == canceled {
			c.Cents += o.Wallet
		}
	}
}

// Leave closes the account at once, and starts to erase the customer.
func (c *Customer) Leave(t *grains.Turn) {
	c.Email, c.Session = "", ""
	CustomerTasks.Erase.Start(t, struct{}{}, grains.Named("erase"))
}

// Erase removes the customer from all other grains. It is retried until every checkout has ended.
func (*Customer) Erase(t *grains.TaskTurn) error {
	if err := t.EndStreams(t.Key()); err != nil { // no old page may see a new account with this address
		return err
	}
	account, err := CustomerAt(t, t.Key()).Look(t)
	if err != nil {
		return err
	}
	for id, order := range account.Orders {
		if order.Status == paying {
			return fmt.Errorf("the checkout %s has not ended", id)
		}
		if err := CheckoutAt(t.Afresh(), id).Erase(t); err != nil {
			return err
		}
	}
	return EventAt(t.Afresh(), gala).Forget(t, t.Key())
}

// EraseDone purges the customer, whom no other grain names any more.
func (*Customer) EraseDone(t *grains.Turn, r grains.Result[struct{}, struct{}]) error {
	if r.Err == nil {
		t.Purge()
	}
	return r.Err
}

func digest(text string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text))) }
