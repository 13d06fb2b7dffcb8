package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// subscriptions is the workload for subscriptions. A magazine appends entries, called issues, to its
// feed and trims the feed. It also subscribes and unsubscribes readers. The magazine's state lists
// the issues that each reader is owed, and each reader lists the issues that it has applied. In
// the end, the lists must be equal, although readers sometimes fail for a while or refuse an
// issue, and one magazine is often deleted.
type subscriptions struct {
	world *world
	round int // part of each key, because a restore lets sequence numbers repeat
}

const (
	magazineKeys = 3
	readerKeys   = 5
	// One reader has a slow handler. Another refuses some issues, and is never unsubscribed.
	slowReader, pickyReader = 0, 1
	// One magazine is deleted after some editions. Its issues are never refused.
	deletedMagazine = 2
)

// A magazine is the state of the kind Magazine. Its arrays are indexed by reader.
type magazine struct {
	Subscribed [readerKeys]bool
	Owed       [readerKeys][]uint64
}

// A subscriber is the state of the kind Subscriber. Its field named Got is indexed by magazine.
type subscriber struct {
	Got [magazineKeys][]uint64
}

// An issue is an entry of a magazine's feed.
type issue struct {
	Magazine int
	// The first field is the key of a reader whose handler returns an error for this issue. The
	// handler keeps failing until the time in the second field.
	Fails   string
	Until   int64
	Refused bool // by the picky reader
	Torn    bool // the faulty release cannot upgrade the issue
}

// An edition is a write to a magazine.
type edition struct {
	Round, Reader   int
	Leaves, Deletes bool
	Issues, Keeps   int
	Issue           issue
}

var (
	inheritDebts    = grains.Write[magazine, none]("Magazine", "Inherit")
	editMagazine    = grains.Write[edition, none]("Magazine", "Edit")
	showMagazine    = grains.Read[none, magazine]("Magazine", "Show")
	readIssue       = grains.Write[grains.Entry[issue], struct{}]("Subscriber", "Read")
	readIssueSlowly = grains.Write[issue, none]("Subscriber", "ReadSlowly")
	showSubscriber  = grains.Read[none, subscriber]("Subscriber", "Show")
)

func magazineKey(round, i int) string   { return fmt.Sprintf("magazine%d-%d", round, i) }
func subscriberKey(round, i int) string { return fmt.Sprintf("subscriber%d-%d", round, i) }

func magazineKind(release int32) *grains.Kind {
	magazineIssues := issuesOf(release)
	return grains.New("Magazine",
		grains.OnWrite(editMagazine, func(m *magazine, t *grains.Turn, e edition) (none, error) { return m.edit(t, magazineIssues, e) }),
		grains.OnWrite(inheritDebts, (*magazine).inherit),
		grains.OnRefusal(readIssue, func(m *magazine, _ *grains.Turn, r grains.Refused[grains.Entry[issue]]) error {
			m.Subscribed[pickyReader] = false
			m.Owed[pickyReader] = slices.DeleteFunc(m.Owed[pickyReader], func(seq uint64) bool { return seq >= r.In.Seq })
			return nil
		}),
		grains.OnRead(showMagazine, func(m *magazine, _ *grains.View, _ none) (magazine, error) { return *m, nil }),
	).Keeps(magazineIssues)
}

func subscriberKind() *grains.Kind {
	return grains.New("Subscriber",
		grains.OnWrite(readIssue, func(s *subscriber, t *grains.Turn, e grains.Entry[issue]) (struct{}, error) {
			if e.Value.Refused && t.Key()[len(t.Key())-1] == '0'+pickyReader {
				return struct{}{}, declined
			}
			return struct{}{}, s.read(t, e.Value)
		}),
		grains.OnWrite(readIssueSlowly, func(s *subscriber, t *grains.SlowTurn, i issue) (none, error) {
			pass(time.Millisecond)
			return none{}, s.read(t, i)
		}),
		grains.OnRead(showSubscriber, func(s *subscriber, _ *grains.View, _ none) (subscriber, error) { return *s, nil }))
}

func (m *magazine) edit(t *grains.Turn, magazineIssues grains.Feed[issue], e edition) (none, error) {
	switch key := subscriberKey(e.Round, e.Reader); {
	case e.Leaves:
		magazineIssues.Unsubscribe(t, readIssue, key)
		grains.UnsubscribeValues(t, magazineIssues, readIssueSlowly, key)
	case e.Reader == slowReader:
		grains.SubscribeValues(t, magazineIssues, readIssueSlowly, key)
	default:
		magazineIssues.Subscribe(t, readIssue, key)
	}
	m.Subscribed[e.Reader] = !e.Leaves
	for range e.Issues {
		seq := magazineIssues.Append(t, e.Issue)
		for reader, subscribed := range m.Subscribed {
			if subscribed {
				m.Owed[reader] = append(m.Owed[reader], seq)
			}
		}
	}
	magazineIssues.Trim(t, e.Keeps)
	if e.Deletes {
		inheritDebts.Send(t, t.Key(), *m)
		t.Delete()
	}
	return none{}, nil
}

// inherit adds the issues that the magazine owed when it was deleted.
func (m *magazine) inherit(_ *grains.Turn, deleted magazine) (none, error) {
	for reader, owed := range deleted.Owed {
		m.Owed[reader] = append(m.Owed[reader], owed...)
		slices.Sort(m.Owed[reader])
	}
	return none{}, nil
}

func (s *subscriber) read(t grains.AnyTurn, i issue) error {
	s.Got[i.Magazine] = append(s.Got[i.Magazine], t.Seq())
	if t.Key() == i.Fails && t.Now().UnixMilli() < i.Until {
		return errors.New("the reader is away")
	}
	return nil
}

func (l *subscriptions) begin() int {
	l.round++
	return 1
}

func (l *subscriptions) operate(k *worker) {
	e := edition{
		Round: l.round, Reader: k.IntN(readerKeys), Issues: oneOf(k.dice, 0, 1, 1, 2, 6), Keeps: oneOf(k.dice, 0, 2, 1000),
		Issue: issue{Magazine: k.IntN(magazineKeys), Refused: k.oneIn(15)},
	}
	e.Leaves = e.Reader != pickyReader && k.oneIn(4)
	if e.Issue.Magazine == deletedMagazine {
		e.Issue.Refused, e.Deletes = false, k.oneIn(4)
	}
	if k.oneIn(12) {
		e.Issue.Fails, e.Issue.Until = subscriberKey(l.round, k.IntN(readerKeys)), time.Now().Add(k.upTo(2*time.Second)).UnixMilli()
	}
	k.write(func(ctx context.Context, id string) error {
		_, err := once(editMagazine, id).Call(ctx, k.client, magazineKey(l.round, e.Issue.Magazine), e)
		return err
	})
	pass(k.upTo(400 * time.Millisecond))
}

func (l *subscriptions) check(c *client.Client) bool {
	return l.world.eventually("all subscribers have their issues", func(ctx context.Context) error {
		for i := range magazineKeys * readerKeys {
			if err := l.compare(ctx, c, i/readerKeys, i%readerKeys); err != nil {
				return err
			}
		}
		return nil
	})
}

// compare returns an error if a reader still lacks issues of a magazine. It reports a violation if
// the reader has any issues that it is not owed.
func (l *subscriptions) compare(ctx context.Context, c *client.Client, of, reader int) error {
	from, to := magazineKey(l.round, of), subscriberKey(l.round, reader)
	s, err := showSubscriber.Call(ctx, c, to, none{})
	if err != nil {
		return fmt.Errorf("%s: %w", to, err)
	}
	m, err := showMagazine.Call(ctx, c, from, none{})
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	switch got, owed := s.Got[of], m.Owed[reader]; {
	case of == deletedMagazine && !slices.Equal(got, owed): // the magazine may have yet to inherit
		return fmt.Errorf("%s has the issues %v of %s, but is owed %v", to, got, from, owed)
	case len(got) > len(owed) || !slices.Equal(got, owed[:len(got)]):
		l.world.violate("%s has the issues %v of %s, but is owed %v", to, got, from, owed)
	case len(got) < len(owed):
		return fmt.Errorf("%s has %d of the %d issues of %s", to, len(got), len(owed), from)
	}
	return nil
}
