package grains

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Watch yields the method's current reply, and then a new reply whenever a durable change to the
// grain alters it. The handler runs again only if the state has changed, or a collection that it has read.
// A slow range loop skips replies, but always gets the latest one. Watchers with
// equal requests share one run of the handler. If the handler uses [View.Caller] or [View.Meta], only
// watchers with equal callers and metadata share a run. The passing of time is not a change, so the
// handler should not depend on [View.Now].
//
// The watch survives restarts, moved shards and broken connections. It ends with a *failure.Error
// when ctx is done, if the handler refuses or fails, or if the caller loses the right to read the
// grain. A node that has reached its limit refuses a new watch with TOO_MANY_FOLLOWERS. The encoded
// request may have up to 16 KiB.
func (m ReadMethod[Q, A]) Watch(ctx context.Context, to handles.Invoker, key string, in Q) iter.Seq2[A, error] {
	replies := m.to.watch(ctx, to, key, place(m.to.request, in, nil))
	return func(yield func(A, error) bool) {
		replies(func(out unsafe.Pointer, err error) bool { return yield(load[A](m.to.reply, out), err) })
	}
}

// watch implements ReadMethod.Watch, and yields the addresses of the replies.
func (m *method) watch(ctx context.Context, to handles.Invoker, key string, in unsafe.Pointer) iter.Seq2[unsafe.Pointer, error] {
	q := &quernv1.GrainServiceWatchRequest{Key: key, Kind: string(m.kind), Method: m.name, Encoding: m.request.own()}
	var wrong error
	if len(m.problems) > 0 {
		wrong = failure.New(failure.InvalidField, "%s cannot be watched: %s", m, m.problems[0])
	} else if q.Request, wrong = m.request.append(nil, in, q.GetEncoding()); wrong != nil {
		wrong = failure.Wrap(wrong, failure.InvalidField, "cannot send the request of %s: %v", m, wrong)
	}
	return yielding(func(emit func(unsafe.Pointer) error) error {
		if wrong != nil {
			return wrong
		}
		return invoke.WatchRead(ctx, to, q, 0, func(u *invoke.Update) error {
			out, err := m.reply.decode(u.Reply, q.GetEncoding(), false)
			if err != nil {
				return failure.Wrap(err, failure.Internal, "the reply of %s cannot be decoded: %v", m, err)
			}
			return emit(out)
		})
	})
}

// Public marks the feed as public. It changes the declaration for all copies of f, and returns f. Anyone who may
// read a grain can follow its public feeds. Call Public where the feed is declared. Omitting Public does not keep a
// feed secret, because the right to read a grain also allows exporting all of its collections.
func (f Feed[V]) Public() Feed[V] {
	if c := f.of; c != nil {
		c.change(c, "Public", func() bool { return c.public }, func() { c.public = true })
	}
	return f
}

// Follow yields the entries of a public feed whose sequence numbers are greater than after, and then
// waits for new entries. It yields each entry once and in order, as soon as the entry is durable. If
// after is 0, Follow starts at the oldest entry that the feed still keeps. A slow range loop costs
// the node nothing and delays no other follower.
//
// The follower survives restarts, moved shards and broken connections. It ends with a
// *failure.Error when ctx is done, if the caller loses the right to read the grain, or for one of
// these reasons:
//
//   - CURSOR_TRIMMED: [Feed.Trim] or [Turn.Delete] has removed the next entry.
//   - CURSOR_AHEAD: after is greater than [Feed.Last], or a restore or an import has undone entries
//     that the loop has passed. To notice this between two loops as well, use [Feed.Resume].
//   - INVALID_FIELD: the node has another version of the values, and f has no upgrade from it.
//   - PURGED: the grain was purged while the loop was connected.
//   - NOT_PUBLIC: the node's declaration of the feed lacks [Feed.Public].
//   - TOO_MANY_FOLLOWERS: the node has reached its limit. Only a new follower is refused.
func (f Feed[V]) Follow(ctx context.Context, to handles.Invoker, key string, after uint64) iter.Seq2[Entry[V], error] {
	return f.follow(ctx, to, &quernv1.GrainServiceFollowRequest{Key: key, After: after})
}

// Resume is like [Feed.Follow] with the cursor last.Seq, but also fails with CURSOR_AHEAD if a
// restore or an import has given that number to another entry. It uses only last.Seq and last.Time.
// With a zero Entry, it starts at the oldest entry.
func (f Feed[V]) Resume(ctx context.Context, to handles.Invoker, key string, last Entry[V]) iter.Seq2[Entry[V], error] {
	q := &quernv1.GrainServiceFollowRequest{Key: key, After: last.Seq}
	if !last.Time.IsZero() {
		q.AfterTime = timestamppb.New(last.Time)
	}
	return f.follow(ctx, to, q)
}

// FollowNew is like [Feed.Follow], but skips the entries that are already in the feed when the
// range loop starts.
func (f Feed[V]) FollowNew(ctx context.Context, to handles.Invoker, key string) iter.Seq2[Entry[V], error] {
	return f.follow(ctx, to, &quernv1.GrainServiceFollowRequest{Key: key, FromNow: true})
}

func (f Feed[V]) follow(ctx context.Context, to handles.Invoker, q *quernv1.GrainServiceFollowRequest) iter.Seq2[Entry[V], error] {
	entries := f.of.follow(ctx, to, q)
	return func(yield func(Entry[V], error) bool) {
		entries(func(e erasedEntry, err error) bool {
			if err != nil {
				return yield(Entry[V]{}, err)
			}
			return yield(loadEntry[V](f.of, e), nil)
		})
	}
}

// follow implements Feed.Follow, Feed.Resume and Feed.FollowNew. c may be nil.
func (c *collection) follow(ctx context.Context, to handles.Invoker, q *quernv1.GrainServiceFollowRequest) iter.Seq2[erasedEntry, error] {
	var wrong error
	switch {
	case c == nil:
		wrong = failure.New(failure.InvalidField, "cannot follow an empty feed; create feeds with NewFeed")
	case len(c.problems) > 0:
		wrong = failure.New(failure.InvalidField, "%s cannot be followed: %s", c, strings.Join(c.problems, "; "))
	default:
		q.Kind = string(c.of)
		q.Feed = c.Name
		q.Encoding = c.values.coder.own()
	}
	return yielding(func(emit func(erasedEntry) error) error {
		if wrong != nil {
			return wrong
		}
		return invoke.FollowFeed(ctx, to, q, 0, func(u *invoke.Update) error {
			version := cmp.Or(u.ValueVersion, c.values.version)
			if err := c.checkFollowed(version); err != nil {
				return err
			}
			for i := range u.Entries {
				e := &u.Entries[i]
				value, err := c.values.receive(version, e.Value, q.GetEncoding())
				if err != nil {
					return failure.Wrap(err, failure.Internal, "entry %d of %s cannot be decoded: %v", e.Seq, c, err)
				}
				if err := emit(erasedEntry{Seq: e.Seq, Time: e.Time, Value: value}); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// checkFollowed returns an error unless a follower can read the given version of a feed's values.
func (c *collection) checkFollowed(version uint32) error {
	switch {
	case version > c.values.version:
		return failure.New(failure.InvalidField, "the node has version %d of the values of %s, but the follower has version %d; "+
			"give the follower the new type, and pass the node's upgrades or RetireValue(%d) to NewFeed", version, c, c.values.version, version-1)
	case version < c.values.version && c.values.upgrades[version] == nil:
		return failure.New(failure.InvalidField, "the node has version %d of the values of %s, and the follower has no upgrade from that version; upgrade the node", version, c)
	default:
		return nil
	}
}

// errLoopEnded ends a watcher or a follower whose caller has stopped iterating.
var errLoopEnded = errors.New("grains: the caller stopped iterating")

// yielding returns an iterator over the values that the given function emits. If the function
// returns an error, that is the iterator's last element.
func yielding[T any](run func(emit func(T) error) error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		err := run(func(value T) error {
			if !yield(value, nil) {
				return errLoopEnded
			}
			return nil
		})
		if err != nil && !errors.Is(err, errLoopEnded) {
			var none T
			yield(none, err)
		}
	}
}
