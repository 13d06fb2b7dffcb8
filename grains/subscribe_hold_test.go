package grains_test

import (
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestStuckSubscriberHoldsPublishers checks that entries wait in their feeds while a subscriber fails,
// although the windows of its subscriptions add up to more than its inbox takes.
func TestStuckSubscriberHoldsPublishers(t *testing.T) {
	const publishers, entries, limit = 20, 40, 400
	inPress(t, actors.MailLimits{Window: 32}, func(t *testing.T, p *press) {
		var want []uint64
		publish := func(seq uint64) {
			for i, publisher := range readerKeys(publishers) {
				if i%4 == 0 && seq > entries/2 {
					continue // the publisher has been deleted
				}
				err := p.tryAt(publisher, func(_ *paper, t *grains.Turn) error {
					if seq == 1 {
						issues.Subscribe(t, receive, "r")
					}
					appendIssue(t, 0)
					issues.Trim(t, 0)
					if i%4 == 0 && seq == entries/2 {
						t.Delete()
					}
					return nil
				})
				if err != nil {
					t.Fatal(err)
				}
				want = append(want, seq)
			}
			bubble.Pass(time.Second)
		}
		p.trouble("r", 0, errBroken)
		for _, seq := range span(1, entries) {
			publish(seq)
		}
		if n := len(p.waiting("r")); n > limit {
			t.Errorf("%d messages are waiting, with a limit of %d", n, limit)
		}
		p.troubles.Clear()
		p.restart()
		bubble.Pass(2 * time.Minute)
		publish(entries + 1)
		if got := slices.Sorted(slices.Values(p.reader("r").Got)); !slices.Equal(got, want) {
			t.Errorf("the subscriber got %d entries, want each of the %d entries once", len(got), len(want))
		}
		if n := p.stored('m'); n != 0 {
			t.Errorf("%d messages are left", n)
		}
	})
}

// TestEntriesOfManyPublishersWaitOnDisk has a subscriber whose first entries alone exceed the node's memory.
func TestEntriesOfManyPublishersWaitOnDisk(t *testing.T) {
	t.Parallel()
	const publishers, padding, budget = 300, 20 << 10, 2 << 20
	for _, end := range []string{"repair", "refusal", "purge"} {
		bubble.Subtest(t, end, func(t *testing.T) {
			p := newPress(t, actors.Config{MemoryBudget: budget})
			publish := func() {
				for _, publisher := range readerKeys(publishers) {
					err := p.tryAt(publisher, func(_ *paper, t *grains.Turn) error {
						issues.Subscribe(t, receive, "r")
						appendIssue(t, padding)
						return nil
					})
					if err != nil {
						t.Fatal(err)
					}
					bubble.Pass(time.Millisecond)
				}
			}
			p.trouble("r", 0, errBroken)
			publish()
			publish()
			for _, restarts := range []bool{false, true} {
				if restarts {
					p.restart()
				}
				bubble.Pass(30 * time.Second)
				all, _ := p.rt.Backlogs(1)
				if len(all) != 1 || all[0].Uncounted < publishers-budget/padding {
					t.Fatalf("the backlogs are %+v", all)
				}
			}
			if _, err := takeNote.Call(t.Context(), p, "r", struct{}{}); err != nil {
				t.Fatal(err)
			}
			want := 0
			p.troubles.Clear()
			switch end {
			case "repair":
				want = 2 * publishers
			case "refusal":
				p.trouble("r", 0, errNotInterested.Refuse(""))
			case "purge":
				if _, err := purgeReader.Call(t.Context(), p, "r", struct{}{}); err != nil {
					t.Fatal(err)
				}
				want = publishers // the second entries were still in their feeds
			}
			bubble.Pass(10 * time.Minute)
			got := p.reader("r").Got
			if left := p.stored('m'); left != 0 || len(got) > want || (end != "purge" && len(got) < want) || (end == "purge" && slices.Contains(got, 1)) {
				t.Errorf("the subscriber got %d entries, want %d; %d messages are left", len(got), want, left)
			}
		})
	}
}

// TestHeldSubscriptionContinues holds a subscription after each possible number of entries. Its next
// entry comes only after the subscriber has recovered.
func TestHeldSubscriptionContinues(t *testing.T) {
	inPress(t, actors.MailLimits{Window: 4}, func(t *testing.T, p *press) {
		p.trouble("r", 0, errBroken)
		published := 0
		publish := func(publisher string, n int) {
			err := p.tryAt(publisher, func(_ *paper, t *grains.Turn) error {
				issues.Subscribe(t, receive, "r")
				for range n {
					appendIssue(t, 0)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			published += n
			bubble.Pass(0)
		}
		publishers := readerKeys(15)
		for i, publisher := range publishers {
			publish(publisher, 1+i%5)
		}
		p.troubles.Clear()
		bubble.Pass(5 * time.Second)
		for _, publisher := range publishers {
			publish(publisher, 1)
		}
		if got := len(p.reader("r").Got); got != published {
			t.Errorf("the subscriber got %d of %d entries", got, published)
		}
	})
}

// TestHeldSubscriptionEndsWithPublisher deletes a publisher that has too many subscribers for one turn.
// One of them is held at the last entry, and another one is behind.
func TestHeldSubscriptionEndsWithPublisher(t *testing.T) {
	inPress(t, actors.MailLimits{Window: 16}, func(t *testing.T, p *press) {
		p.trouble("held", 0, errBroken)
		p.trouble("behind", 0, errBroken)
		for _, publisher := range readerKeys(70) {
			err := p.tryAt(publisher, func(_ *paper, t *grains.Turn) error {
				issues.Subscribe(t, receive, "held")
				appendIssue(t, 0)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		p.subscribe("behind")
		p.publish(20)
		bubble.Pass(0)
		p.subscribe(append(readerKeys(700), "held")...)
		p.publish(1)
		bubble.Pass(0)
		p.edit(func(_ *paper, t *grains.Turn) { t.Delete() })
		bubble.Pass(0)
		p.troubles.Clear()
		bubble.Pass(5 * time.Second)
		p.wantGot("behind", span(1, 21))
		if left := p.listed("issues.subscribers"); len(left) != 0 {
			t.Errorf("the subscriptions %q are left", left)
		}
	})
}
