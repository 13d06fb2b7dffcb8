// Package callinfo holds the information that accompanies a call: its caller, its metadata and its
// trace context. It is part of Quern's engine; programs use it through package grains.
//
// Each operation, turn and message has one *[Info], which is nil if there is nothing to carry. The
// metadata, the trace context and the fields Resent and Route are the caller's own claims. The other fields are trusted.
// Only the node's own process sets them, and a node accepts them from the network only if another node has
// sent them.
package callinfo

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
)

const (
	// MaxUserBytes is the maximum length of a user's name.
	MaxUserBytes = 256
	// MaxTraceBytes is the maximum length of each part of a trace context.
	MaxTraceBytes = 512
	// RouteMark ends the idempotency keys that are derived for the writes of a route.
	RouteMark = "@route"
)

// Info describes a call. An Info is immutable once it has been shared; use [Info.Copy] to derive
// another. All methods accept a nil receiver, which stands for the zero Info.
type Info struct {
	// User is the authenticated user, or empty.
	User string
	// Kind and Key name the grain whose slow handler or task makes the call. They are empty in the
	// Info of a message, which names its sender itself. A Key without a Kind marks a client that could
	// have authenticated; see [Anonymous].
	Kind, Key string
	Meta      Meta
	// TraceParent and TraceState are the W3C trace context. This package does not parse them.
	TraceParent, TraceState string
	// Personal is set if the program has named the user or has intercepted the call; see [Info.Owner].
	Personal bool
	// Unprivileged is set if an access file denies the client the right to operate.
	Unprivileged bool
	// Resent is set if an earlier try of the call got no reply. That try may have crashed a node, or may still be on its
	// way. Whoever repeats a write must pass the flag on, because only then does a session store a refusal.
	Resent bool
	// Permit is empty, or the encoded permit of a call from the web that may wait; see package permit.
	Permit string
	// Route is 0, or the hash of the request to a program's own route for which the call is made. It counts as a part of each
	// write whose idempotency key ends with RouteMark, so that no other request gets the write's result.
	Route uint64
	// CallID is 0, or a random number that a route's write without an idempotency key shares with its retries. A slow
	// handler derives its ID from it, so that a retry replays the handler's writes. It stores no result, and is not inherited.
	CallID uint64
	// Afresh is set if the calling grain will not repeat the write in a later run; see [Info.NeedsResult].
	Afresh bool
	// extended is set by Extend.
	extended bool

	// invalid is the error with which a call that carries this Info must fail.
	invalid *failure.Error
	// observed, if not nil, is set by Observe.
	observed *atomic.Bool
	// reads, if not nil, collects the collections that the handler uses; see NoteRead.
	reads *Reads
	// writes, if not nil, counts the writes that may have been applied; see CountWrites.
	writes *writeCount
}

// Anonymous describes a client that has not authenticated, although the node or the program knows
// users. Unlike a call without any Info, such a client does not get the stored results of users. A
// message has the same mark if an unprivileged client has imported it, so its sender is only a claim.
var Anonymous = &Info{Key: "anonymous"}

// IsAnonymous reports whether i has the mark of [Anonymous], and no user.
func (i *Info) IsAnonymous() bool { return i != nil && i.Key != "" && i.Kind == "" && i.User == "" }

// Owner returns the user to whom the stored result of the call belongs, or "" if anyone may get that
// result. A result has an owner only if it can depend on the user: either the call is Personal, or a
// handler has observed the caller. Programs that know nothing of callers can therefore repeat an
// idempotency key under another user.
func (i *Info) Owner() string {
	if i == nil || (!i.Personal && !i.Observed()) {
		return ""
	}
	return i.User
}

// MayRepeat reports whether the caller may get a result that was stored for the given user. A grain
// may, because its idempotency keys must not depend on who has called it. So may a caller without a
// user that is not [Anonymous]: it is the node's own program, or a client that can export any result
// anyway.
func (i *Info) MayRepeat(user string) bool {
	return i == nil || user == "" || i.User == user || i.Kind != "" || (i.User == "" && i.Key == "")
}

// Grain returns the fields Kind and Key if a grain makes the call, and empty strings otherwise.
func (i *Info) Grain() (kind, key string) {
	if !i.FromGrain() {
		return "", ""
	}
	return i.Kind, i.Key
}

// Extend doubles the limits for the entries that are added to i and to its copies. A handler can thus
// add its own entries, even if its client has used up the limits. i must not have been shared.
func (i *Info) Extend() { i.extended = true }

// limits returns the limits on the size and on the entries of i's metadata.
func (i *Info) limits() (bytes, entries int) {
	if i.extended {
		return 2 * MaxMetaBytes, 2 * MaxMetaEntries
	}
	return MaxMetaBytes, MaxMetaEntries
}

// Copy returns a copy that may be changed.
func (i *Info) Copy() Info {
	if i == nil {
		return Info{}
	}
	return *i
}

// OrNil returns i, or nil if i carries nothing.
func (i *Info) OrNil() *Info {
	if i == nil || *i == (Info{}) {
		return nil
	}
	return i
}

// Err returns the error of an invalid user or invalid metadata. A call whose Info has an error must
// fail with that error before it is started.
func (i *Info) Err() *failure.Error {
	if i == nil {
		return nil
	}
	return i.invalid
}

// Fail makes Err return e, unless i already has an error. i must not have been shared.
func (i *Info) Fail(e *failure.Error) {
	if i.invalid == nil {
		i.invalid = e
	}
}

// SetUser sets the user. If the name is invalid, SetUser makes Err return the reason instead. i must
// not have been shared.
func (i *Info) SetUser(name string) {
	switch {
	case len(name) > MaxUserBytes:
		i.Fail(failure.New(failure.Limit, "the user's name is too long: %d bytes, limit %d", len(name), MaxUserBytes))
	case !utf8.ValidString(name):
		i.Fail(failure.New(failure.InvalidField, "the user's name %q is not valid UTF-8", name))
	default:
		i.User = name
	}
}

// SetClient copies the fields that describe a client from another Info, which must not be nil. i must
// not have been shared.
func (i *Info) SetClient(from *Info) {
	i.User, i.Key = from.User, from.Key
	i.Personal, i.Unprivileged = from.Personal, from.Unprivileged
}

// SetMeta is like SetUser for an entry of the metadata.
func (i *Info) SetMeta(name, value string) {
	maxBytes, maxEntries := i.limits()
	if meta, err := i.Meta.with(name, value, maxBytes, maxEntries); err != nil {
		i.Fail(err)
	} else {
		i.Meta = meta
	}
}

// SetTrace sets the trace context. It drops a part that is too long or not valid UTF-8, because a
// bad trace context must not fail a call. i must not have been shared.
func (i *Info) SetTrace(parent, state string) {
	i.TraceParent, i.TraceState = "", ""
	if parent == "" || len(parent) > MaxTraceBytes || !utf8.ValidString(parent) {
		return
	}
	i.TraceParent = parent
	if len(state) <= MaxTraceBytes && utf8.ValidString(state) {
		i.TraceState = state
	}
}

// Overlay replaces the user, the entries of the metadata and the trace context with those of top,
// as far as top has them. i must not have been shared.
func (i *Info) Overlay(top *Info) {
	if top == nil {
		return
	}
	if top.User != "" {
		i.User, i.Personal = top.User, top.Personal
	}
	if top.TraceParent != "" {
		i.TraceParent, i.TraceState = top.TraceParent, top.TraceState
	}
	i.Route = cmp.Or(top.Route, i.Route)
	i.Fail(top.invalid)
	if i.Meta == "" || i.Meta == top.Meta {
		i.Meta = top.Meta
		return
	}
	for name, value := range top.Meta.All() {
		i.SetMeta(name, value)
	}
}

// UserName returns the field User.
func (i *Info) UserName() string {
	if i == nil {
		return ""
	}
	return i.User
}

// RouteOf returns the field Route if it applies to a write with the given idempotency key, and 0 otherwise.
func (i *Info) RouteOf(idempotencyKey string) uint64 {
	if i == nil || i.Route == 0 || !strings.HasSuffix(idempotencyKey, RouteMark) {
		return 0
	}
	return i.Route
}

// FromGrain reports whether a grain makes the call.
func (i *Info) FromGrain() bool { return i != nil && i.Kind != "" }

// NeedsResult reports whether the result of a write must be stored even if its method is repeatable, because a later run
// of a slow handler or a task relies on getting the same one.
func (i *Info) NeedsResult() bool { return i.FromGrain() && !i.Afresh }

// HasPermit reports whether the field Permit is set.
func (i *Info) HasPermit() bool { return i != nil && i.Permit != "" }

// HasCallID reports whether the field CallID is set.
func (i *Info) HasCallID() bool { return i != nil && i.CallID != 0 }

// IsResent returns the field Resent.
func (i *Info) IsResent() bool { return i != nil && i.Resent }

// AsResent returns a version of i that has the flag Resent.
func (i *Info) AsResent() *Info {
	if i.IsResent() {
		return i
	}
	c := i.Copy()
	c.Resent = true
	return &c
}

// Claims returns the part of i that a client may choose, or nil if that part is empty.
func (i *Info) Claims() *Info {
	if i == nil || (i.User == "" && i.Kind == "" && i.Key == "" && !i.Personal && !i.Unprivileged && i.Permit == "" && i.CallID == 0) {
		return i
	}
	if i.Resent {
		return i.without("").AsResent()
	}
	return i.without("")
}

// Inherited returns the part of i that travels on with the messages and tasks of a turn, or nil if
// that part is empty.
func (i *Info) Inherited() *Info {
	if i == nil || (i.Kind == "" && i.Key == "" && !i.Resent && i.Permit == "" && i.CallID == 0) {
		return i
	}
	return i.without(i.User)
}

// without returns a copy of i that has the given user and no calling grain, and is not resent.
func (i *Info) without(user string) *Info {
	if user == "" && i.Meta == "" && i.TraceParent == "" && i.Route == 0 && i.invalid == nil {
		return nil
	}
	return &Info{
		User: user, Meta: i.Meta, TraceParent: i.TraceParent, TraceState: i.TraceState, Route: i.Route,
		Personal: i.Personal && user != "", invalid: i.invalid, observed: i.observed,
	}
}

// Size returns the approximate size of i's encoding in bytes.
func (i *Info) Size() int {
	if i == nil {
		return 0
	}
	return len(i.User) + len(i.Kind) + len(i.Key) + len(i.Meta) + len(i.TraceParent) + len(i.TraceState) + len(i.Permit)
}

// Observing returns a copy of i whose Observe method sets the given flag.
func (i *Info) Observing(flag *atomic.Bool) *Info {
	c := i.Copy()
	c.observed = flag
	return &c
}

// Observable returns a version of i that remembers whether Observe was called, unless that makes no
// difference to Owner. The calls of a slow handler share that memory with the handler's own call,
// because their replies can become part of the handler's reply.
func (i *Info) Observable() *Info {
	if i == nil || i.User == "" || i.Personal {
		return i
	}
	return i.Tracked()
}

// Tracked is like Observable for a call from another node. Such a call may come from a slow handler
// that has replaced the user, so it matters whether Observe was called even if Owner does not change.
func (i *Info) Tracked() *Info {
	if i == nil || (i.User == "" && i.Meta == "") || i.observed != nil {
		return i
	}
	both := &struct {
		info Info
		flag atomic.Bool
	}{info: *i}
	both.info.observed = &both.flag
	return &both.info
}

// Observed reports whether Observe has set a flag.
func (i *Info) Observed() bool { return i != nil && i.observed != nil && i.observed.Load() }

// Observe records that a handler has read the caller or the metadata, so the handler's reply may
// not suit other callers.
func (i *Info) Observe() {
	if i != nil && i.observed != nil {
		i.observed.Store(true)
	}
}

type contextKey struct{}

// inContexts is set once any context holds an Info. Until then, From need not search a context,
// which takes a noticeable share of the time of an embedded call.
var inContexts atomic.Bool

// With returns a context that holds i.
func With(ctx context.Context, i *Info) context.Context {
	if !inContexts.Load() {
		inContexts.Store(true)
	}
	return context.WithValue(ctx, contextKey{}, i)
}

// From returns the Info that a context holds, or nil.
func From(ctx context.Context) *Info {
	if !inContexts.Load() {
		return nil
	}
	return search(ctx)
}

func search(ctx context.Context) *Info {
	i, _ := ctx.Value(contextKey{}).(*Info)
	return i
}
