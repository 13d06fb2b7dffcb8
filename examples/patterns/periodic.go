package main

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// Subscription is the state of one subscription. The grain's key is the customer.
//
//quern:kind
type Subscription struct {
	Active      bool
	BilledUntil time.Time
	LastReceipt string
}

const centsPerHour = 2

// Subscribe starts the renewals.
func (s *Subscription) Subscribe(t *grains.Turn) {
	if !s.Active {
		s.Active, s.BilledUntil = true, t.Now()
		SendToSubscription(t, t.Key()).renew(grains.Named("renew"), grains.Cron("@monthly", time.UTC))
	}
}

// renew runs at each tick, and bills the time since the previous one.
//
//quern:internal
func (s *Subscription) renew(t *grains.Turn) {
	cents := int64(t.Due().Sub(s.BilledUntil)/time.Hour) * centsPerHour
	SubscriptionTasks.Collect.Start(t, cents, grains.Timeout(30*time.Second))
	s.BilledUntil = t.Due()
}

// Unsubscribe ends the renewals. Charges that are waiting are still made.
func (s *Subscription) Unsubscribe(t *grains.Turn) {
	s.Active = false
	t.Cancel("renew")
}

// Collect is one attempt of the task. It can run more than once, always with the same t.ID().
func (*Subscription) Collect(cards Cards, t *grains.TaskTurn, cents int64) (string, error) {
	return cards.Charge(t, t.ID(), t.Key(), cents)
}

// CollectDone receives the result of the task, exactly once.
func (s *Subscription) CollectDone(t *grains.Turn, r grains.Result[int64, string]) {
	if r.Err != nil {
		t.Log().Warn("the card was not charged", "cents", r.Request, "err", r.Err)
		return
	}
	s.LastReceipt = r.Reply
}
