package grains_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

func (p *press) deletePublisher() {
	p.t.Helper()
	p.edit(func(_ *paper, t *grains.Turn) { t.Delete() })
}

// wantNothingLeft checks that the store has neither entries nor messages.
func (p *press) wantNothingLeft() {
	p.t.Helper()
	if entries, messages := p.stored('e'), p.stored('m'); entries != 0 || messages != 0 {
		p.t.Errorf("%d entries and %d messages are left", entries, messages)
	}
}

// TestDeleteKeepsUnsentEntries deletes a publisher whose subscriptions are not in memory.
func TestDeleteKeepsUnsentEntries(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*press){
		"handler": (*press).deletePublisher,
		"slow handler": func(p *press) {
			if _, err := closePaper.Call(p.t.Context(), p, "daily", struct{}{}); err != nil {
				p.t.Fatal(err)
			}
		},
		"expiry": func(p *press) {
			p.edit(func(_ *paper, t *grains.Turn) { t.ExpireAt(t.Now().Add(time.Second)) })
			bubble.Pass(2 * time.Second)
		},
		"expiry before a call": func(p *press) {
			p.edit(func(_ *paper, t *grains.Turn) { t.ExpireAt(t.Now()) })
			p.edit(func(_ *paper, t *grains.Turn) {
				if n := issues.Len(t); n != 0 {
					p.t.Errorf("the expired grain has %d entries", n)
				}
			})
		},
		"release without the feed": func(p *press) {
			p.feed = grains.NewFeed[string]("Paper", "other")
			p.restart()
			p.deletePublisher()
			p.feed = issues
		},
		"operator": func(p *press) {
			p.stop()
			p.store.Commit(p.t.Context(), []storage.Batch{{
				Shard: keyspace.Shard("daily", pressShards), Epoch: p.rt.HighestEpoch(),
				Records: []storage.Record{{Key: []byte("s\x05Paperdaily"), Value: []byte(kind.EntriesMark + "\x08\x01\x1a\x01{")}},
			}})
			p.start()
			if reply, err := p.raw("Paper", invoke.GrainDelete, "daily", ""); string(reply) != "{}" || err != nil {
				p.t.Fatalf("the deletion returned %q, %v", reply, err)
			}
		},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			p := newPress(t, actors.Config{Mail: actors.MailLimits{Window: 2}})
			p.subscribe("r")
			p.rig().pause()
			p.publish(8)
			p.edit(func(_ *paper, t *grains.Turn) { appendIssue(t, 0) })
			p.restart()
			remove(p)
			p.restart()
			if shown := p.listed("issues"); len(shown) != 0 {
				t.Errorf("the deleted grain shows the entries %q", shown)
			}
			p.rig().resume()
			bubble.Pass(5 * time.Second)
			p.wantGot("r", span(1, 9))
			p.wantNothingLeft()
			if n := p.stored('s'); n != 1 {
				t.Errorf("the store has %d states, want only the subscriber's", n)
			}
		})
	}
}

// TestPublisherIsCreatedAgain gives a publisher three lives before it can send anything. The larger
// number of subscribers is more than a deletion visits.
func TestPublisherIsCreatedAgain(t *testing.T) {
	t.Parallel()
	for _, subscribers := range []int{3, 800} {
		bubble.Subtest(t, fmt.Sprint(subscribers, " subscribers"), func(t *testing.T) {
			p, keys := newPress(t, actors.Config{Mail: actors.MailLimits{Window: 2}}), readerKeys(subscribers)
			p.rig().pause()
			p.subscribe(keys...)
			p.publish(3)
			p.subscribe("too late")
			p.deletePublisher()
			p.subscribe("r0", "second life")
			p.edit(func(_ *paper, t *grains.Turn) {
				if grains.Subscribed(t, issues, receive, "r1") || !grains.Subscribed(t, issues, receive, "r0") {
					p.t.Error("Subscribed does not tell the new subscription from the deleted one")
				}
				t.Delete()
				appendIssue(t, 0)
			})
			p.subscribe("r1")
			p.publish(1)
			p.restart()
			p.rig().resume()
			bubble.Pass(5 * time.Second)
			p.publish(1)
			bubble.Pass(5 * time.Second)
			p.wantGot("r0", span(1, 4))
			p.wantGot("r1", slices.Concat(span(1, 3), span(5, 6)))
			p.wantGot("second life", span(4, 4))
			p.wantGot("too late", nil)
			for _, key := range keys[2:] {
				p.wantGot(key, span(1, 3))
			}
			if left := p.listed("issues.subscribers"); len(left) != 1 {
				t.Errorf("%d subscriptions are left, want 1", len(left))
			}
			p.deletePublisher()
			bubble.Pass(5 * time.Second)
			p.wantNothingLeft()
		})
	}
}

// TestClearKeepsSubscriptions clears a feed through a table that a faulty release has declared with
// the feed's name.
func TestClearKeepsSubscriptions(t *testing.T) {
	inPress(t, actors.MailLimits{}, func(_ *testing.T, p *press) {
		p.subscribe("r")
		p.rig().pause()
		p.publish(3)
		table := grains.NewTable[int, string]("Paper", "issues")
		p.feed = table
		p.restart()
		p.edit(func(_ *paper, t *grains.Turn) { table.Clear(t) })
		p.feed = issues
		p.restart()
		p.publish(1)
		p.rig().resume()
		bubble.Pass(5 * time.Second)
		p.wantGot("r", span(1, 4))
	})
}

func TestImportWarnsOfUnsentEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		k := newNoticeBoard(t, actors.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		k.post("a")
		overwrite := k.export()
		overwrite()
		k.change(func(t grains.AnyTurn) { notices.Subscribe(t, receive, "r") })
		k.post("unsent")
		overwrite()
		k.stop()
		if n := strings.Count(log.String(), "a feed with unsent entries"); n != 1 {
			t.Errorf("the log has %d warnings, want one for the second import:\n%s", n, &log)
		}
	})
}
