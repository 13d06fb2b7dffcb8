//go:build long

package console

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// This file has a delivery service, which gives every view something to show.

type order struct {
	Customer, Dish string
	Cents          int
}

var (
	delivery = workflow.New[order, string]("Delivery")
	refund   = workflow.New[order, string]("Refund")
	answered = workflow.NewSignal[bool]("Delivery", "Answered")
	debit    = workflow.NewStep[order, string]("Charge")
	cook     = workflow.NewStep[order, string]("Cook")
	payBack  = workflow.NewStep[order, string]("PayBack")
	receipts = workflow.NewQueue[order, string]("Receipts")
	payouts  = workflow.NewQueue[order, string]("Payouts")
	assign   = grains.Write[string, string]("Courier", "Assign")
	locate   = grains.Write[string, string]("Courier", "Locate")
	menu     = grains.Write[string, string]("Restaurant", "ViewMenu")
	visit    = grains.Write[string, string]("Customer", "Visit")
)

// runDelivery waits in vain for one courier while the dish is being cooked, and then assigns another.
func runDelivery(w *workflow.Run, in order) (string, error) {
	if _, err := debit.Do(w, in); err != nil {
		return "", err
	}
	w.Report("looking for a courier")
	dish := cook.Go(w, in)
	_, _ = answered.Wait(w.Scope("berlin/c7").Scope(0), time.Second)
	if _, err := workflow.Call(w, assign, "berlin/c9", w.Key()); err != nil {
		return "", err
	}
	if _, err := dish.Wait(w); err != nil {
		return "", err
	}
	w.Report("on its way")
	ride := time.Duration(in.Cents) * time.Millisecond
	if in.Dish == "cake" {
		ride = time.Hour
	}
	if err := w.Sleep("Ride", ride); err != nil {
		return "", err
	}
	_, err := receipts.Do(w, "berlin", workflow.Job[order]{Request: in})
	return in.Dish + " delivered to " + in.Customer, err
}

// takes returns a step that lasts for d, and refuses the orders of one customer.
func takes(d time.Duration, reply string) func(*workflow.Attempt, order) (string, error) {
	return func(a *workflow.Attempt, in order) (string, error) {
		ctx, cancel := context.WithTimeout(a, d)
		defer cancel()
		<-ctx.Done()
		if in.Customer == "Eve" {
			return "", failure.Refusal("CARD_DECLINED").Refuse("the card has expired")
		}
		return reply, a.Err()
	}
}

func deliveryKinds() []*grains.Kind {
	note := func(latest *string, _ *grains.Turn, text string) (string, error) {
		if text == "" {
			return "", errors.New("the request is empty")
		}
		*latest = text
		return "accepted", nil
	}
	return []*grains.Kind{
		delivery.Kind(runDelivery, workflow.OnSignal(answered),
			workflow.OnStep(debit, takes(400*time.Millisecond, "paid by card")),
			workflow.OnStep(cook, takes(1800*time.Millisecond, "ready"))),
		refund.Kind(payBack.Do, workflow.OnStep(payBack, takes(600*time.Millisecond, "refunded"))),
		receipts.Kind(workflow.Limits{Total: workflow.Limit{Running: 8}}, takes(500*time.Millisecond, "sent")),
		payouts.Kind(workflow.Limits{Total: workflow.Limit{Running: 2}, Retries: workflow.Retries{Timeout: time.Hour, Attempts: 5}}, nil),
		grains.New("Courier", grains.OnWrite(assign, note), grains.OnWrite(locate, note)),
		grains.New("Restaurant", grains.OnWrite(menu, note)),
		grains.New("Customer", grains.OnWrite(visit, note)),
	}
}

func orderOf(i int) order {
	customers := strings.Fields("Ann Bob Chen Dara Eve Femi Gus Hana Ivo Jun Kai")
	dishes := strings.Fields("ramen pizza falafel curry tacos pho cake")
	return order{customers[i%len(customers)], dishes[i%len(dishes)], 1450 + 150*(i%9)}
}

// placeOrders starts 30 deliveries, of which 3 fail, 4 run for an hour and 23 succeed, and 4 refunds.
func placeOrders(t *testing.T, n *quern.Node, pause time.Duration) {
	t.Helper()
	for i := range 4 {
		_, err := refund.Start.Call(t.Context(), n, fmt.Sprint("order-", 990+i), orderOf(i))
		must(t, err)
	}
	for i := range 30 {
		<-time.After(pause)
		_, err := delivery.Start.Call(t.Context(), n, fmt.Sprint("order-", 1000+i), orderOf(i))
		must(t, err)
	}
}

// addPayouts adds jobs to a queue, and returns the leases of the first two.
func addPayouts(t *testing.T, n *quern.Node, key string, jobs int) []workflow.Lease[order] {
	t.Helper()
	for i := range jobs {
		_, err := payouts.Add.Call(t.Context(), n, key, workflow.Job[order]{ID: fmt.Sprint("payout-", 100+i), Request: orderOf(i)})
		must(t, err)
	}
	leases, err := payouts.Take.Call(t.Context(), n, key, workflow.Take{Max: 2})
	must(t, err)
	return leases
}

// visitors calls the service's grains until the test ends. One call fails.
func visitors(t *testing.T, n *quern.Node) {
	t.Helper()
	ctx := t.Context()
	var all sync.WaitGroup
	t.Cleanup(all.Wait)
	_, _ = locate.Call(ctx, n, "berlin/c1", "")
	all.Go(func() { // ignore errors, because the tests check only what the page shows
		for rounds := time.Tick(500 * time.Millisecond); ctx.Err() == nil; <-rounds {
			for i := range 10 + rand.IntN(40) {
				all.Go(func() { _, _ = locate.Call(ctx, n, fmt.Sprint("berlin/c", i), time.Now().String()) })
				if i%3 == 0 {
					all.Go(func() { _, _ = menu.Call(ctx, n, orderOf(i).Dish+"-bar", "dinner") })
				}
				if i%8 == 0 {
					all.Go(func() { _, _ = visit.Call(ctx, n, orderOf(i).Customer, "home") })
				}
			}
		}
	})
}
