package grains_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// issuesUpgradedBy returns version 2 of the feed "issues". The given function converts entry 7.
func issuesUpgradedBy(convert func() (string, error)) grains.Feed[string] {
	return grains.NewFeed("Paper", "issues", grains.UpgradeValue(1, func(old string) (string, error) {
		if old == "7 " {
			return convert()
		}
		return old, nil
	}))
}

var fixedIssues = issuesUpgradedBy(func() (string, error) { return "7 ", nil })

// wantStuck checks that the publisher has a message that has failed for the given reason.
func (p *press) wantStuck(why string) {
	p.t.Helper()
	waiting := p.waitingAt("Paper", "daily")
	if !slices.ContainsFunc(waiting, func(m waitingMessage) bool { return m.Status == "failed" && strings.Contains(m.Why, why) }) {
		p.t.Errorf("the publisher has the messages %v, want one that has failed with %q", waiting, why)
	}
}

// TestFaultyUpgrade checks that an entry whose upgrade fails delays only the subscriber that needs
// the entry, and that the subscriber continues after the fix although nobody calls the publisher.
func TestFaultyUpgrade(t *testing.T) {
	t.Parallel()
	for want, convert := range map[string]func() (string, error){
		"failed: no such issue": func() (string, error) { return "", errors.New("no such issue") },
		"NOT_INTERESTED":        func() (string, error) { return "", errNotInterested },
		"panicked: torn page":   func() (string, error) { panic("torn page") },
		"too large to send":     func() (string, error) { return strings.Repeat("x", 2*grains.MaxEntryBytes), nil },
	} {
		bubble.Subtest(t, want, func(t *testing.T) {
			p := newPress(t, actors.Config{Mail: actors.MailLimits{Window: 4}})
			p.trouble("slow", 0, errBroken)
			p.subscribe("slow", "quick")
			p.publish(10)
			bubble.Pass(0)
			p.stop()
			faulty := issuesUpgradedBy(convert)
			p.feed = faulty
			p.troubles.Clear()
			p.start()
			bubble.Pass(20 * time.Second)
			p.edit(func(_ *paper, t *grains.Turn) { faulty.Append(t, "11") })
			bubble.Pass(0)
			p.wantGot("quick", span(1, 11))
			p.wantGot("slow", span(1, 6))
			p.wantStuck(want)

			p.deletePublisher()
			p.feed = fixedIssues
			p.restart()
			bubble.Pass(time.Minute)
			p.wantGot("slow", span(1, 11))
			p.wantNothingLeft()
		})
	}
}

// TestFaultyDeclaration checks that entries wait while the publisher's release cannot read its feed.
func TestFaultyDeclaration(t *testing.T) {
	t.Parallel()
	for want, faulty := range map[string]grains.Collection{
		"cannot be read":          grains.NewFeed[int]("Paper", "issues"),
		"there is no upgrade":     grains.NewFeed("Paper", "issues", grains.UpgradeValue(2, func(old string) (string, error) { return old, nil })),
		"STATE_TOO_NEW":           issues,
		"does not keep that feed": grains.NewFeed[string]("Paper", "other"),
	} {
		bubble.Subtest(t, want, func(t *testing.T) {
			p := newPress(t, actors.Config{})
			p.subscribe("r")
			p.rig().pause()
			p.publish(1)
			p.feed = fixedIssues
			p.restart()
			p.edit(func(_ *paper, t *grains.Turn) { fixedIssues.Append(t, "2") })
			p.feed = faulty
			p.restart()
			p.rig().resume()
			bubble.Pass(20 * time.Second)
			p.wantStuck(want)

			p.feed = fixedIssues
			p.restart()
			bubble.Pass(time.Minute)
			p.wantGot("r", span(1, 2))
		})
	}
}
