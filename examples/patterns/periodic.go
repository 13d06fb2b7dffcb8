package main

import (
	"context"
	"time"

	"github.com/quern-io/quern/grains"
)

// Subscription is the state of one subscription. The grain's key is the customer.
type Subscription struct {
	Active      bool
	BilledUntil time.Time
	LastInvoice string
}

// Term is the time that one invoice covers.
type Term struct{ From, To time.Time }

const period = 24 * time.Hour

var (
	Subscribe   = grains.Write[struct{}, struct{}]("Subscription", "Subscribe")
	Unsubscribe = grains.Write[struct{}, struct{}]("Subscription", "Unsubscribe")
	Renew       = grains.Write[struct{}, struct{}]("Subscription", "Renew")
	SendInvoice = grains.NewTask[Term, string]("Subscription", "SendInvoice")
)

// Subscribe starts the renewals.
func (s *Subscription) Subscribe(t *grains.Turn, none struct{}) (struct{}, error) {
	if !s.Active {
		s.Active, s.BilledUntil = true, t.Now()
		Renew.Send(t, t.Key(), none, grains.Named("renew"), grains.Every(period))
	}
	return none, nil
}

// Renew runs at each tick, and bills the time since the previous invoice.
func (s *Subscription) Renew(t *grains.Turn, none struct{}) (struct{}, error) {
	SendInvoice.Start(t, Term{s.BilledUntil, t.Due()}, grains.Timeout(30*time.Second))
	s.BilledUntil = t.Due()
	return none, nil
}

// Unsubscribe ends the renewals. Invoices that are waiting are still sent.
func (s *Subscription) Unsubscribe(t *grains.Turn, none struct{}) (struct{}, error) {
	s.Active = false
	t.Cancel("renew")
	return none, nil
}

// Billing is an external service that ignores requests with an id it has seen before.
type Billing struct {
	Invoice func(ctx context.Context, id, customer string, term Term) (number string, err error)
}

// SendInvoice is one attempt of the task. It can run more than once, always with the same t.ID().
func (b Billing) SendInvoice(t *grains.TaskTurn, term Term) (string, error) {
	return b.Invoice(t, t.ID(), t.Key(), term)
}

// invoiced receives the result of the task, exactly once.
func (s *Subscription) invoiced(t *grains.Turn, r grains.Result[Term, string]) error {
	if r.Err != nil {
		t.Log().Warn("the invoice was not sent", "from", r.Request.From, "err", r.Err)
		return nil
	}
	s.LastInvoice = r.Reply
	return nil
}

func subscriptions(b Billing) *grains.Kind {
	return grains.New("Subscription",
		grains.OnWrite(Subscribe, (*Subscription).Subscribe),
		grains.OnWrite(Unsubscribe, (*Subscription).Unsubscribe),
		grains.OnWrite(Renew, (*Subscription).Renew).Internal(),
		grains.OnTask(SendInvoice, b.SendInvoice, (*Subscription).invoiced))
}
