package main

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Customer is the state of one customer. The grain's key is a hash of the email address.
type Customer struct {
	Email, Salt string
	Password    []byte // a hash of the password
	Session     string // a hash of the token in the customer's cookie
	Cents       int64  // the balance of the wallet
}

// Login is the request of LogIn.
type Login struct{ Email, Password string }

const (
	welcomeGift = 50_00 // play money; anyone can open more accounts

	BadLogin = failure.Refusal("BAD_LOGIN")
	NoFunds  = failure.Refusal("NO_FUNDS")
)

// hashRounds makes it slow to guess a password from its hash.
var hashRounds = 600_000

var (
	LogIn      = grains.Write[Login, string]("Customer", "LogIn").Refuses(BadLogin)
	LogOut     = grains.Write[struct{}, struct{}]("Customer", "LogOut")
	HasSession = grains.Read[string, bool]("Customer", "HasSession")
	Balance    = grains.Read[struct{}, int64]("Customer", "Balance")
	Debit      = grains.Write[int64, struct{}]("Customer", "Debit").Refuses(NoFunds)
	Refund     = grains.Write[int64, struct{}]("Customer", "Refund")
	Leave      = grains.Write[struct{}, struct{}]("Customer", "Leave")
	Erase      = grains.NewTask[struct{}, struct{}]("Customer", "Erase")
)

var customers = grains.New("Customer",
	grains.OnWrite(LogIn, (*Customer).LogIn),
	grains.OnWrite(LogOut, (*Customer).LogOut),
	grains.OnRead(HasSession, func(c *Customer, _ *grains.View, token string) (bool, error) { return c.Session == digest(token), nil }),
	grains.OnRead(Balance, func(c *Customer, _ *grains.View, _ struct{}) (int64, error) { return c.Cents, nil }),
	grains.OnWrite(Debit, (*Customer).Debit),
	grains.OnWrite(Refund, (*Customer).Refund).Internal(),
	grains.OnWrite(Leave, (*Customer).Leave),
	grains.OnTask(Erase, disownOrders, (*Customer).erase))

// LogIn checks the password, and returns the token of a new session. The first login opens the account.
// The handler is slow, so that hashing does not delay other grains.
func (c *Customer) LogIn(_ *grains.SlowTurn, in Login) (string, error) {
	if c.Salt == "" {
		*c = Customer{Email: in.Email, Salt: rand.Text(), Cents: welcomeGift}
	}
	hash, err := pbkdf2.Key(sha256.New, in.Password, []byte(c.Salt), hashRounds, sha256.Size)
	if err != nil {
		return "", err
	}
	if c.Email == "" || len(in.Password) < 8 || c.Password != nil && subtle.ConstantTimeCompare(hash, c.Password) != 1 {
		return "", BadLogin.Refuse("the login is wrong, or the password has fewer than 8 characters")
	}
	token := rand.Text()
	c.Password, c.Session = hash, digest(token)
	return token, nil
}

// LogOut ends the customer's session.
func (c *Customer) LogOut(_ *grains.Turn, none struct{}) (struct{}, error) {
	c.Session = ""
	return none, nil
}

// Debit takes money from the wallet. It refuses a customer who has left.
func (c *Customer) Debit(_ *grains.Turn, cents int64) (none struct{}, _ error) {
	if cents < 0 || cents > c.Cents || c.Email == "" {
		return none, NoFunds.Refuse("the wallet has %d cents", c.Cents)
	}
	c.Cents -= cents
	return none, nil
}

// Refund returns money to the wallet, unless the customer has been erased meanwhile.
func (c *Customer) Refund(_ *grains.Turn, cents int64) (none struct{}, _ error) {
	if c.Email != "" {
		c.Cents += cents
	}
	return none, nil
}

// Leave closes the account at once, and starts to erase the customer.
func (c *Customer) Leave(t *grains.Turn, none struct{}) (struct{}, error) {
	c.Email, c.Session = "", ""
	Erase.Start(t, none, grains.Named("erase"))
	return none, nil
}

// disownOrders is one attempt of the task Erase.
func disownOrders(t *grains.TaskTurn, none struct{}) (struct{}, error) {
	if err := t.EndStreams(t.Key()); err != nil { // no old page may see a new account with this address
		return none, err
	}
	for order, err := range ByCustomer.Find(t, t, t.Key()) {
		if err == nil {
			_, err = Disown.Call(t, t, order.Key, none)
		}
		if err != nil {
			return none, err
		}
	}
	return none, nil
}

// erase runs once no order names the customer.
func (*Customer) erase(t *grains.Turn, r grains.Result[struct{}, struct{}]) error {
	if r.Err == nil {
		t.Purge()
	}
	return r.Err
}

func digest(text string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text))) }
