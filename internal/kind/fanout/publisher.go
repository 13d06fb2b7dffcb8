package fanout

import (
	"bytes"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

const (
	// MaxGaps is the number of times that a grain can be unsubscribed and subscribed again while it
	// has yet to receive earlier entries.
	MaxGaps = 100
	// KeptEnds is the number of entries that FEED.ended keeps.
	KeptEnds = 1000
	// Pause is the sequence number in a receipt that asks for no more entries until the subscriber has
	// processed those that it has been sent.
	Pause = 0
)

// Publisher manages the subscriptions to one feed during one run of a handler. Its errors are like
// those of kind.Entries: the turn must fail after any error.
type Publisher struct {
	name     string
	settings *kind.Fanout
	now      int64

	entries               kind.Entries
	feed                  kind.Feed
	subscribers, progress kind.Table
}

// NewPublisher opens the subscriptions to a feed. The argument "now" is in Unix milliseconds.
func NewPublisher(entries kind.Entries, feed string, settings *kind.Fanout, now int64) (p *Publisher, err error) {
	p = &Publisher{name: feed, settings: settings, now: now, entries: entries}
	if p.feed, err = entries.Feed(&kind.Collection{Name: feed}); err != nil {
		return nil, err
	}
	if p.subscribers, err = entries.Table(new(subscribersOf(feed))); err != nil {
		return nil, err
	}
	p.progress, err = entries.Table(new(progressOf(feed)))
	return p, err
}

// Subscribe starts a subscription after the newest entry. If the subscription exists already, only
// the form of its requests changes. The argument values is true if the subscriber's method takes
// the bare value of each entry.
func (p *Publisher) Subscribe(to Subscriber, values bool) error {
	key, s, progress, err := p.findCurrent(to)
	if err != nil {
		return err
	}
	last := p.feed.Last()
	switch gap := openGap(s); {
	case s == nil:
		if err := p.addFirst(); err != nil {
			return err
		}
		s = &storev1.Subscription{After: last, Confirmed: last}
	case gap == nil && s.GetValues() == values:
		return nil
	case gap == nil:
		s.Values = values
		return put(p.subscribers, key, s)
	case gap.GetAfter() == last:
		s.Gaps = s.GetGaps()[:len(s.GetGaps())-1]
	case len(s.GetGaps()) > MaxGaps:
		return failure.New(failure.Limit, "%s has subscribed to %s too often without receiving its earlier entries: limit %d; run quern grain show to see why it is behind", to, p.name, MaxGaps)
	default:
		gap.Through = last
	}
	s.Values, s.Deletions = values, progress.GetDeletions()
	p.entries.Publishing().Started++
	return put(p.subscribers, key, s)
}

// Unsubscribe ends a subscription after the newest entry, if the subscription exists.
func (p *Publisher) Unsubscribe(to Subscriber) error {
	key, s, progress, err := p.findCurrent(to)
	if err != nil || s == nil || openGap(s) != nil {
		return err
	}
	if position(s, sharedPosition(key, progress)) >= p.feed.Last() {
		return p.remove(key)
	}
	endAfter(s, p.feed.Last())
	return put(p.subscribers, key, s)
}

// endAfter opens a gap after the given entry. The subscription must not have an open gap.
func endAfter(s *storev1.Subscription, last uint64) {
	if gaps := s.GetGaps(); len(gaps) > 0 && gaps[len(gaps)-1].GetThrough() == last {
		gaps[len(gaps)-1].Through = 0
		return
	}
	s.Gaps = append(s.Gaps, &storev1.SubscriptionGap{After: last})
}

// Subscribed reports whether the next entry would be sent to a subscriber.
func (p *Publisher) Subscribed(to Subscriber) (bool, error) {
	_, s, _, err := p.findCurrent(to)
	return s != nil && openGap(s) == nil, err
}

// Confirm records that a subscriber has processed all entries up to seq, unless seq is [Pause].
func (p *Publisher) Confirm(from Subscriber, seq uint64) error {
	if seq == Pause {
		return p.pause(from)
	}
	key, s, err := p.find(from)
	if err != nil || s == nil || seq <= s.GetConfirmed() {
		return err
	}
	s.Confirmed = min(seq, p.feed.Last())
	if err := put(p.subscribers, key, s); err != nil || !s.GetBehind() || waiting(s) {
		return err
	}
	progress, err := p.readProgress()
	if err != nil {
		return err
	}
	if progress.GetAgain() {
		p.entries.Publishing().MarkDue(p.name)
		return nil
	}
	return p.sweepAgain(progress)
}

// pause makes a subscriber wait as if its window were full. The first sweep that has another entry or a
// deletion for it sends the checkpoint that ends the wait; see portion.lagDoubles.
func (p *Publisher) pause(of Subscriber) error {
	key, s, err := p.find(of)
	if err != nil || s == nil || s.GetBehind() {
		return err
	}
	progress, err := p.readProgress()
	if err != nil {
		return err
	}
	sent := position(s, sharedPosition(key, progress))
	if s.GetConfirmed() >= sent {
		return nil
	}
	s.Behind, s.Sent = true, sent
	return put(p.subscribers, key, s)
}

// sweepAgain stores the progress, and makes sure that a whole sweep follows.
func (p *Publisher) sweepAgain(progress *storev1.SubscriptionProgress) error {
	p.entries.Publishing().MarkDue(p.name)
	progress.Again = true
	return put(p.progress, progressKey, progress)
}

// Refused ends the subscription whose entry seq was refused. It returns the message that removes
// the subscription's other entries from the subscriber's inbox. Those entries are lost even if the
// grain has been unsubscribed meanwhile, so the refusal is always recorded.
func (p *Publisher) Refused(by Subscriber, seq uint64, why error) (cancel kind.Message, err error) {
	key, s, err := p.find(by)
	if err != nil {
		return cancel, err
	}
	through := p.feed.Last()
	switch {
	case s == nil:
	case seq <= s.GetAfter(): // the entry belongs to an earlier subscription
		through = s.GetAfter()
	default:
		if err := p.remove(key); err != nil {
			return cancel, err
		}
	}
	request := Encode(&storev1.FeedMessage{Feed: p.name, Method: by.Method, Seq: through})
	return kind.Message{Kind: by.Kind, Key: by.Key, Method: MethodCancel, Request: request}, p.recordEnd(by, seq, why.Error())
}

// find returns the key and the record of a subscription. The record is nil if there is none.
func (p *Publisher) find(of Subscriber) (key []byte, _ *storev1.Subscription, err error) {
	if err := keyspace.Check(of.Key); err != nil {
		return nil, nil, failure.Wrap(err, failure.HandlerFailed, "invalid key for a subscriber of %s: %v", p.name, err)
	}
	if key = of.key(); len(key) > kind.MaxEntryKey {
		return nil, nil, failure.New(failure.Limit, "the kind, method and key of a subscriber of %s are too long: %d bytes, limit %d", p.name, len(key), kind.MaxEntryKey)
	}
	record, ok, err := p.subscribers.Get(key)
	if err != nil || !ok {
		return key, nil, err
	}
	s := new(storev1.Subscription)
	if err := decode(record, s); err != nil {
		return nil, nil, p.unreadable(err)
	}
	return key, s, nil
}

// findCurrent is like find, but applies a deletion that no sweep has applied to the record yet.
func (p *Publisher) findCurrent(of Subscriber) (key []byte, s *storev1.Subscription, progress *storev1.SubscriptionProgress, err error) {
	if key, s, err = p.find(of); err != nil {
		return nil, nil, nil, err
	}
	if progress, err = p.readProgress(); err != nil {
		return nil, nil, nil, err
	}
	applyDeletion(s, progress)
	return key, s, progress, nil
}

// addFirst prepares the feed for a new subscriber, if that subscriber is the first.
func (p *Publisher) addFirst() error {
	if p.subscribers.Len() > 0 {
		return nil
	}
	last := p.feed.Last()
	if err := put(p.progress, progressKey, &storev1.SubscriptionProgress{Sent: last}); err != nil {
		return err
	}
	return p.feed.Need(last + 1)
}

// remove removes a subscription. The last subscriber to leave releases the trimmed entries.
func (p *Publisher) remove(key []byte) error {
	if err := p.subscribers.Delete(key); err != nil || p.subscribers.Len() > 0 {
		return err
	}
	if err := p.progress.Delete(progressKey); err != nil {
		return err
	}
	return p.feed.Need(0)
}

// end removes a subscription, and records that the subscriber will not get the entry seq.
func (p *Publisher) end(key []byte, of Subscriber, seq uint64, why string) error {
	if err := p.remove(key); err != nil {
		return err
	}
	return p.recordEnd(of, seq, why)
}

// recordEnd adds a subscription to FEED.ended, and reports it to the runtime.
func (p *Publisher) recordEnd(of Subscriber, seq uint64, why string) error {
	ended, err := p.entries.Feed(new(endedOf(p.name)))
	if err != nil {
		return err
	}
	record, err := encode(&storev1.SubscriptionEnd{Kind: of.Kind, Key: of.Key, Method: of.Method, Seq: seq, Why: strings.ToValidUTF8(why, "")}, p.now)
	if err != nil {
		return p.unreadable(err)
	}
	if _, err := ended.Append(record); err != nil {
		return err
	}
	ended.Trim(KeptEnds)
	report := p.entries.Publishing()
	report.Ended++
	report.Why = fmt.Sprintf("%s did not apply entry %d of %s: %s", of, seq, p.name, why)
	return nil
}

func (p *Publisher) readProgress() (*storev1.SubscriptionProgress, error) {
	progress := new(storev1.SubscriptionProgress)
	record, ok, err := p.progress.Get(progressKey)
	if err != nil || !ok {
		return progress, err
	}
	if err := decode(record, progress); err != nil {
		return nil, p.unreadable(err)
	}
	return progress, nil
}

func (p *Publisher) unreadable(err error) error {
	return failure.Wrap(kind.ErrUnreadable, failure.Internal, "a record of the subscriptions to %s is invalid: %v", p.name, err)
}

func put(table kind.Table, key []byte, value proto.Message) error {
	record, err := encode(value, 0)
	if err != nil {
		return failure.Wrap(err, failure.Internal, "cannot encode a subscription: %v", err)
	}
	return table.Put(key, record)
}

// position returns the last entry that a subscriber has been sent, given the shared position.
func position(s *storev1.Subscription, shared uint64) uint64 {
	if s.GetBehind() {
		return s.GetSent()
	}
	return max(s.GetAfter(), shared)
}

// sharedPosition returns the shared position for the subscriber with the given key, which a sweep in
// progress may have visited already.
func sharedPosition(key []byte, progress *storev1.SubscriptionProgress) uint64 {
	if bytes.Compare(key, progress.GetNext()) < 0 {
		return progress.GetTarget()
	}
	return progress.GetSent()
}

// waiting reports whether a subscriber gets no entries until it has confirmed its last checkpoint.
func waiting(s *storev1.Subscription) bool { return s.GetBehind() && s.GetConfirmed() < s.GetSent() }

// openGap returns the open gap of a grain that has unsubscribed but still has entries to receive,
// or nil if there is no such gap. The argument may be nil.
func openGap(s *storev1.Subscription) *storev1.SubscriptionGap {
	if gaps := s.GetGaps(); len(gaps) > 0 && gaps[len(gaps)-1].GetThrough() == 0 {
		return gaps[len(gaps)-1]
	}
	return nil
}
