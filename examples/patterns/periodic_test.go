package main

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// Each month is charged once, despite a crash and an outage of the provider. The test world runs
// every task twice.
func TestSubscription(t *testing.T) {
	for commit := range 4 {
		t.Run(fmt.Sprint("commit ", commit), func(t *testing.T) {
			const centsPerDay = 24 * centsPerHour
			w, cards := newWorld(t)
			w.SetTime(time.Date(2030, time.January, 22, 0, 0, 0, 0, time.UTC))
			w.CrashAt(commit)
			write(t, w, SubscriptionMethods.Subscribe, "first", "alice", struct{}{})
			w.Advance(day)
			write(t, w, SubscriptionMethods.Subscribe, "second", "alice", struct{}{})
			w.Advance(36 * day) // until February 28
			cards.want(t, 10*centsPerDay)

			cards.fail(errors.New("the provider is down"))
			w.Advance(day + time.Hour)
			write(t, w, SubscriptionMethods.Unsubscribe, "last", "alice", struct{}{})
			cards.fail(nil)
			w.Advance(100 * day)
			cards.want(t, 10*centsPerDay, 28*centsPerDay)
		})
	}
}
