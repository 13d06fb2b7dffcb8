package invoke

import (
	"context"
	"crypto/sha256"
	"errors"
	"math"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/values/feedpage"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Update is one result of [WatchRead] or [FollowFeed]. It is valid until the callback that receives
// it returns. Its bytes are shared with other watchers and followers, and must not be modified.
type Update struct {
	// Origin identifies the node that owns the grain.
	Origin Origin
	// Reply is the new reply of a watched method.
	Reply []byte
	// Entries are the next entries of a feed, in order.
	Entries []FeedEntry
	// ValueVersion is the version of the feed's value type that the entries have. It is 0 if there are no
	// entries.
	ValueVersion uint32
	// Cursor is the sequence number after which a follower would resume.
	Cursor uint64
	// CursorTime lets a follower that resumes notice a restore; pass it as AfterTime. It may be zero.
	CursorTime time.Time
	// Heartbeat is true if the update has neither a reply nor entries.
	Heartbeat bool
}

// FeedEntry is an entry of a feed, with its value encoded.
type FeedEntry struct {
	Seq   uint64
	Time  time.Time
	Value []byte
}

// WatchRead is the untyped form of grains.ReadMethod.Watch. It calls the given function with the
// current reply of a read-only method, and then with each new reply. If idle is positive, the
// function also gets a heartbeat whenever there has been no update for idle or 30 s, whichever is
// shorter.
//
// WatchRead returns when ctx is done, the function returns an error, or the watch fails
// permanently. It returns the function's error unchanged; any other error is a *failure.Error.
func WatchRead(ctx context.Context, to Invoker, in *quernv1.GrainServiceWatchRequest, idle time.Duration, each func(*Update) error) error {
	p := &poller{to: to, idle: idle, each: each, next: &quernv1.GrainServicePollRequest{
		Key: in.GetKey(), Kind: in.GetKind(), Method: in.GetMethod(), Request: in.GetRequest(), Encoding: in.GetEncoding(), Strict: in.GetStrict(),
	}}
	return p.run(ctx, func(out *quernv1.GrainServicePollResponse) error {
		p.next.Digest, p.update.Reply = out.GetDigest(), out.GetReply()
		return nil
	})
}

// FollowFeed is the untyped form of grains.Feed.Follow. It calls the given function with the
// entries of a public feed. If idle is positive and there is no entry to deliver at the start, the
// function gets a heartbeat as soon as the request has been accepted. Later heartbeats and the
// returned error are the same as for [WatchRead].
func FollowFeed(ctx context.Context, to Invoker, in *quernv1.GrainServiceFollowRequest, idle time.Duration, each func(*Update) error) error {
	page := feedpage.Request{Feed: in.GetFeed(), Cursor: in.GetAfter()}
	switch {
	case in.GetFromNow() && (page.Cursor != 0 || in.GetResume()):
		return failure.New(failure.InvalidCursor, "cannot start both at the end of the feed and after entry %d; choose one", page.Cursor)
	case in.GetAfterTime() != nil && (page.Cursor == 0 || !in.GetAfterTime().IsValid()):
		return failure.New(failure.InvalidCursor, "a cursor's time must be a valid timestamp, and needs a sequence number above 0")
	case in.GetFromNow():
		page.Start = feedpage.Newest
	case page.Cursor == 0 && !in.GetResume():
		page.Start = feedpage.Oldest
	}
	p := &poller{to: to, idle: idle, each: each, next: &quernv1.GrainServicePollRequest{
		Key: in.GetKey(), Kind: in.GetKind(), Method: GrainFollow, Request: page.Append(nil), Encoding: in.GetEncoding(), NameVersion: true,
	}}
	u := &p.update
	at := in.GetAfterTime().AsTime().UnixMilli()
	p.setCursorTime(at)
	return p.run(ctx, func(out *quernv1.GrainServicePollResponse) (err error) {
		more := false
		version, reply := feedpage.CutVersion(out.GetReply())
		u.ValueVersion = version
		if cursor, cursorTime, ok := feedpage.ParsePosition(reply); ok {
			page.Cursor, at = cursor, cursorTime
		} else if len(reply) > 0 {
			page.Cursor, more, err = feedpage.Parse(reply, func(seq uint64, appended int64, value []byte) {
				at = appended
				u.Entries = append(u.Entries, FeedEntry{seq, time.UnixMilli(at).UTC(), value})
			})
		}
		if err != nil {
			return failure.Wrap(err, failure.Internal, "cannot follow %s/%s: %v", in.GetKind(), in.GetFeed(), err)
		}
		if more {
			p.next.Version = 0 // the next page is due without a further change
		}
		p.setCursorTime(at)
		page.Start = feedpage.After
		p.next.Request, p.next.Digest = page.Append(nil), noEntries
		u.Cursor, u.Heartbeat = page.Cursor, len(u.Entries) == 0
		return nil
	})
}

// setCursorTime sets the time of a follower's cursor. The time is unknown unless it is positive.
func (p *poller) setCursorTime(at int64) {
	if at > 0 {
		p.next.CursorTimeMs, p.update.CursorTime = at, time.UnixMilli(at).UTC()
	} else {
		p.next.CursorTimeMs, p.update.CursorTime = feedpage.AskTime, time.Time{}
	}
}

// noEntries is the digest of the reply that a follower gets if it is up to date.
var noEntries = PollDigest(nil)

// PollDigest returns the digest by which a poll identifies a reply.
func PollDigest(reply []byte) []byte {
	sum := sha256.Sum256(reply)
	return sum[:16]
}

// poller sends the polls of one watcher or follower, one at a time. Each poll carries the whole
// position, so any node can answer it and it can be repeated after a failure.
type poller struct {
	to     Invoker
	idle   time.Duration
	each   func(*Update) error
	next   *quernv1.GrainServicePollRequest
	update Update
	begun  bool // a poll has returned a reply
}

// run polls until the watcher or follower ends. It passes each new reply to the given
// function, which fills in p.update and prepares p.next.
func (p *poller) run(ctx context.Context, advance func(*quernv1.GrainServicePollResponse) error) error {
	if p.idle > 0 {
		p.next.WaitMs = uint32(min(max(p.idle.Milliseconds(), 1), math.MaxUint32))
	}
	for u := &p.update; ; {
		out, err := p.poll(ctx)
		if err != nil {
			return err
		}
		p.next.Version, u.Heartbeat = out.GetVersion(), len(out.GetDigest()) == 0
		if !u.Heartbeat {
			p.begun = true
			err = advance(out)
		}
		if err == nil && p.begun && (!u.Heartbeat || p.idle > 0) {
			err = p.each(u)
		}
		if err != nil {
			return err
		}
		clear(u.Entries) // an idle follower must not keep its last page in memory
		u.Entries, u.Reply = u.Entries[:0], nil
		u.ValueVersion = 0
	}
}

// poll sends p.next, and sends it again after a temporary failure.
func (p *poller) poll(ctx context.Context) (*quernv1.GrainServicePollResponse, error) {
	pauses := backoff.New(minWatchPause, maxWatchPause)
	for ctx.Err() == nil {
		c := new(struct { // a failed operation must not be reused
			op  Operation
			in  quernv1.GrainServicePollRequest
			out quernv1.GrainServicePollResponse
		})
		q := p.next
		c.in = quernv1.GrainServicePollRequest{
			Key: q.Key, Kind: q.Kind, Method: q.Method, Request: q.Request, Encoding: q.Encoding, Strict: q.Strict,
			Version: q.Version, Digest: q.Digest, WaitMs: q.WaitMs, CursorTimeMs: q.CursorTimeMs, NameVersion: q.NameVersion,
		}
		c.op = Operation{Method: GrainPoll, Key: q.Key, Request: &c.in, Reply: &c.out}
		err := p.to.Invoke(ctx, &c.op)
		switch {
		case err == nil:
			p.update.Origin = c.op.Origin
			return &c.out, nil
		case ctx.Err() != nil:
		case errors.Is(err, failure.Stopping) || !shouldRewatch(err, p.begun):
			// STOPPING means that the invoker itself is stopping, because clients and routers
			// report another node's stop with a different reason.
			return nil, err
		default:
			backOff(ctx, pauses.Next(), err)
		}
	}
	return nil, WatchEnded(ctx)
}
