package web

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// eventsType is the media type of server-sent events.
const eventsType = "text/event-stream"

// wantsEvents reports whether a request asks for server-sent events. Generated clients often send no
// suitable Accept header, so a GET of a public feed or of a read method needs none.
func (rt *Routes) wantsEvents(r *http.Request) bool {
	if r.Method != http.MethodGet {
		return false
	}
	if strings.Contains(strings.ToLower(strings.Join(r.Header.Values("Accept"), ",")), eventsType) {
		return true
	}
	return strings.Contains(rt.allowedMethods(r.URL.Path), http.MethodGet)
}

// allowedMethods returns the Allow header for the path of a method or a feed.
func (rt *Routes) allowedMethods(path string) string {
	const both = http.MethodGet + ", " + http.MethodPost
	kindName, name, own := wire.OwnKind(path)
	if own && rt.cfg.Control.Access != nil {
		return both // the caller is not authorized yet, and must not learn which names exist
	}
	for _, api := range rt.cfg.APIs {
		if api.Name != kindName {
			continue
		}
		feed := slices.ContainsFunc(api.Feeds, func(f kind.PublicFeed) bool { return f.Name == name })
		method := slices.IndexFunc(api.Methods, func(m kind.Signature) bool { return m.Name == name && !m.Internal })
		if method >= 0 && (feed || !api.Methods[method].Write) {
			return both
		}
		if feed {
			return http.MethodGet
		}
	}
	return http.MethodPost
}

var (
	// lastIDParameter matches the parameters that libraries send instead of the header Last-Event-ID.
	lastIDParameter = regexp.MustCompile(`(?i)^(evs_)?last[-_]?event[-_]?id$`)
	// ignoredParameter matches the parameters that only get a request past caches and buffers.
	ignoredParameter = regexp.MustCompile(`(?i)^(_.*|evs_.*|r|t|v|ts|cb|rnd|rand|random|timestamp|no[-_]?cache|cache[-_]?bust(er)?|padding)$`)
	// bareCacheBuster matches a Unix time or a random fraction. A shorter number may be the rest of a key.
	bareCacheBuster = regexp.MustCompile(`^(\d{10,}(\.\d+)?|0\.\d{4,})$`)
)

// lastEventID returns the ID of the last event that the client has received, or "". The header takes
// precedence over a parameter, because EventSource reconnects with its original URL.
func lastEventID(r *http.Request) string {
	id, query := r.Header.Get("Last-Event-ID"), r.URL.Query()
	for _, name := range slices.Sorted(maps.Keys(query)) {
		if values := query[name]; id == "" && lastIDParameter.MatchString(name) {
			id = values[len(values)-1] // a library appends its ID to the URL that it was given
		}
	}
	if strings.ContainsAny(id, "\r\n") { // the ID is sent back, and must not be able to forge an event
		return strconv.Quote(id)
	}
	return id
}

// eventsRequest is a request for server-sent events. Its URL names a feed or a read method, and
// only a node that has the kind knows which. Both fields are therefore set, unless the URL's
// parameters rule out one of the two meanings.
type eventsRequest struct {
	follow *quernv1.GrainServiceFollowRequest
	watch  *quernv1.GrainServiceWatchRequest
	// timedIDs is set if the client wants the time in the ID of each event.
	timedIDs bool
	// onBehind is nil unless the client must learn quickly that its view is not current; see lagMonitor.
	onBehind func()
}

// parseEventsRequest parses GET /Kind/name?key=KEY, with the optional parameter "after" for a feed
// or "request" for a read method.
func parseEventsRequest(r *http.Request, lastID string) (*eventsRequest, *failure.Error) {
	query, wrong := eventsQuery(r.URL.RawQuery)
	if wrong != nil {
		return nil, wrong
	}
	to := grainOf(r)
	if to.err != nil {
		return nil, to.err
	}
	kind, name, _ := wire.OwnKind(to.procedure)
	const encoding = quernv1.Encoding_ENCODING_JSON
	q := &eventsRequest{timedIDs: query.Has("ids")}
	if !query.Has("request") {
		q.follow = &quernv1.GrainServiceFollowRequest{Key: to.key, Kind: kind, Feed: name, Encoding: encoding}
		if wrong := q.setCursor(query, lastID); wrong != nil {
			return nil, wrong
		}
	}
	if !query.Has("after") {
		q.watch = &quernv1.GrainServiceWatchRequest{
			Key: to.key, Kind: kind, Method: name, Request: []byte(query.Get("request")), Encoding: encoding, Strict: true,
		}
	}
	return q, nil
}

// eventsQuery parses the query of a request for events. It rejects unknown parameters, because a
// misspelled cursor would otherwise repeat the whole feed.
func eventsQuery(raw string) (url.Values, *failure.Error) {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return nil, failure.New(failure.InvalidField, "the URL's query is malformed: %v; percent-encode the value of each parameter", err)
	}
	for _, name := range slices.Sorted(maps.Keys(query)) {
		switch {
		case strings.Contains(strings.ToLower(name), "token"):
			return nil, failure.New(failure.InvalidField, "a token is not accepted in the URL, because URLs get logged; send it in the Authorization header")
		case lastIDParameter.MatchString(name), ignoredParameter.MatchString(name), bareCacheBuster.MatchString(name):
		case name == "ids" && query.Get(name) != "timed":
			return nil, failure.New(failure.InvalidField, `the parameter "ids" is %.40q, but its only value is "timed"`, query.Get(name))
		case name != "key" && name != "ids" && name != "after" && name != "request":
			return nil, failure.New(failure.InvalidField, `unknown parameter %.40q in the URL: use "key", and either "after" (for a feed) or "request" (for a read method)`, name)
		case name != "key" && len(query[name]) > 1:
			return nil, failure.New(failure.InvalidField, "the URL has the parameter %s %d times; it must have it only once", name, len(query[name]))
		}
	}
	if query.Has("after") && query.Has("request") {
		return nil, failure.New(failure.InvalidField, `the URL cannot have both "after" (for a feed) and "request" (for a read method)`)
	}
	return query, nil
}

// setCursor sets the position from which to follow. The ID of the client's last event takes
// precedence over the parameter "after", because EventSource reconnects with its original URL.
func (q *eventsRequest) setCursor(query url.Values, lastEventID string) *failure.Error {
	var err error
	switch after := query.Get("after"); {
	case lastEventID != "":
		q.follow.Resume = true
		if q.follow.After, q.follow.AfterTime, err = feedpage.ParseCursor(lastEventID); err != nil {
			return failure.New(failure.InvalidCursor, "the Last-Event-ID is %.40q, which is not a sequence number or SEQ@TIME", lastEventID)
		}
	case after == "now":
		q.follow.FromNow = true
	case query.Has("after"):
		if q.follow.After, q.follow.AfterTime, err = feedpage.ParseCursor(after); err != nil {
			return failure.New(failure.InvalidCursor, `the parameter "after" is %.40q, but must be a sequence number, SEQ@TIME or "now"`, after)
		}
	}
	return nil
}

// grain returns a message that names the grain, for the access check. Following a feed and watching
// a read need the same right.
func (q *eventsRequest) grain() admit.Keyed {
	if q.follow != nil {
		return q.follow
	}
	return q.watch
}

// eventSink sends the updates of a feed or of a watch to a client.
type eventSink interface {
	sendEntries(u *invoke.Update) error
	sendReply(u *invoke.Update) error
	hasBegun() bool
}

// serve sends the feed's entries, or the read method's replies if the kind has no such feed.
func (q *eventsRequest) serve(ctx context.Context, rt *Routes, to eventSink) error {
	polls := admit.NewPolls(ctx, rt.cfg.Invoker)
	defer polls.Release()
	var noFeed *failure.Error
	if q.follow != nil && (q.watch == nil || rt.cfg.Watches == nil || !rt.cfg.Watches(q.watch.GetKind(), q.watch.GetMethod())) {
		err := rt.cfg.Control.AroundWatch(ctx, admit.WatchTarget(eventsMethod, q.follow), func(ctx context.Context) error {
			return q.poll(ctx, rt.cfg.Heartbeat, to.sendEntries, func(ctx context.Context, idle time.Duration, each sendUpdate) error {
				return invoke.FollowFeed(ctx, polls, q.follow, idle, each)
			})
		})
		if noFeed = unknownName(err); noFeed == nil || q.watch == nil || to.hasBegun() {
			return err
		}
	}
	err := rt.cfg.Control.AroundWatch(ctx, admit.WatchTarget(eventsMethod, q.watch), func(ctx context.Context) error {
		return q.poll(ctx, rt.cfg.Heartbeat, to.sendReply, func(ctx context.Context, idle time.Duration, each sendUpdate) error {
			return invoke.WatchRead(ctx, polls, q.watch, idle, each)
		})
	})
	if noMethod := unknownName(err); noMethod != nil && noFeed != nil {
		return failure.New(failure.UnknownMethod, "%s, and %s", noFeed.Message, noMethod.Message)
	}
	return err
}

// poll runs a watch or a feed, and passes its updates to send.
func (q *eventsRequest) poll(ctx context.Context, heartbeat time.Duration, send sendUpdate, run func(context.Context, time.Duration, sendUpdate) error) error {
	ctx, alive, stop := untilSilent(ctx, heartbeat)
	defer stop()
	send = Delivering(ctx, send)
	if q.onBehind != nil {
		m := &lagMonitor{send: send, onBehind: q.onBehind, heartbeat: heartbeat}
		defer m.stop()
		send = m.update
		heartbeat = min(cmp.Or(heartbeat, confirmEvery), confirmEvery)
	}
	return admit.WhyEnded(ctx, run(ctx, heartbeat, alive(send)))
}

// unknownName returns err if its reason is UNKNOWN_METHOD, and nil otherwise.
func unknownName(err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok && e.Reason == failure.UnknownMethod {
		return e
	}
	return nil
}

// sendUpdate sends an update to a client.
type sendUpdate = func(*invoke.Update) error

var errSilent = failure.New(failure.Unreachable, "the node that owns the grain is not responding")

// untilSilent returns a context that is canceled if the backend misses two heartbeats in a row.
// While a grain has no owner, the code in package handles keeps retrying and sends nothing. A proxy
// would time out and respond with an error status, after which a browser never reconnects. The
// function "alive" wraps the callback that receives the updates. Time spent in that callback does
// not count as silence.
func untilSilent(ctx context.Context, heartbeat time.Duration) (_ context.Context, alive func(sendUpdate) sendUpdate, stop func()) {
	limit := cmp.Or(2*heartbeat, math.MaxInt64)
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { cancel(errSilent) })
	alive = func(send sendUpdate) sendUpdate {
		return func(u *invoke.Update) error {
			timer.Stop()
			defer timer.Reset(limit)
			return send(u)
		}
	}
	return ctx, alive, func() {
		timer.Stop()
		cancel(nil)
	}
}
