package grains

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The limits of a call's user and metadata.
const (
	// MaxUserBytes is the maximum length of a user's name.
	MaxUserBytes = callinfo.MaxUserBytes
	// MaxMetaBytes is the maximum total length of the keys and values in a call's metadata.
	MaxMetaBytes = callinfo.MaxMetaBytes
	// MaxMetaEntries is the maximum number of keys in a call's metadata.
	MaxMetaEntries = callinfo.MaxMetaEntries
)

// Caller identifies who has made a call or sent a message. A client cannot choose its Caller. In a
// cluster, that guarantee requires node certificates, because otherwise any client can act as a node.
type Caller struct {
	// User comes from the node's access file, from a client certificate, or from [WithUser]. It is
	// empty for an anonymous caller. The calls, messages and tasks of a handler have the same user as
	// the handler itself, but the entries of a subscription have none.
	User string
	// Kind and Key name the grain that has made the call or sent the message. They are empty if the
	// caller is not a grain. For a reminder or a task, they name the grain itself. In an [OnRefusal]
	// handler, they name the grain that refused the message.
	Kind, Key string
}

// WithUser returns a context whose calls are made on behalf of the given user. The user applies to
// calls on a node in the same process, and to the requests that quern.Node.Web or Handler serves.
// A client does not send the user to its node.
//
// The calls fail if the name is longer than [MaxUserBytes] or is not valid UTF-8.
func WithUser(ctx context.Context, user string) context.Context {
	info := callinfo.From(ctx).Copy()
	info.SetUser(user)
	info.Personal = true
	return callinfo.With(ctx, &info)
}

// UserFrom returns the user that [WithUser] has put into a context, or an empty string. For the context of a handler,
// such as a [Query], that is by default the user of its Caller.
func UserFrom(ctx context.Context) string {
	info := callinfo.From(ctx)
	if info != nil && (info.User != "" || info.Personal) {
		return info.User
	}
	if q, ok := ctx.Value(queryKey{}).(*Query); ok {
		return q.Caller().User
	}
	return ""
}

// WithMeta returns a context whose calls carry an entry of metadata, such as a request ID or a
// language, in addition to the entries in ctx. Handlers read it with [View.Meta]. Metadata travels on
// with a handler's calls, messages and tasks, and is stored with them. It is not part of the request,
// so a retry may carry different metadata.
//
// A key consists of ASCII letters, digits, "-", "_" and ".", and is not case-sensitive. A value must
// be valid UTF-8. The calls fail with INVALID_FIELD if an entry breaks these rules, and with LIMIT if
// the metadata exceeds [MaxMetaBytes] or [MaxMetaEntries]. The calls of slow handlers and tasks have
// twice these limits, so that a client cannot leave a handler without room for its own entries.
func WithMeta(ctx context.Context, key, value string) context.Context {
	info := callinfo.From(ctx).Copy()
	info.SetMeta(key, value)
	return callinfo.With(ctx, &info)
}

// Caller returns who has made the call or sent the message.
func (v *View) Caller() Caller {
	v.info.Observe()
	if v.from.Kind != "" {
		return Caller{User: v.info.UserName(), Kind: v.turn.KindName(v.from.Kind), Key: v.from.Key}
	}
	of, key := v.info.Grain()
	return Caller{User: v.info.UserName(), Kind: of, Key: key}
}

// Overtakes reports whether the turn handles a message or a refusal while an earlier one from the same grain is
// still waiting. Messages and refusals do not wait for each other.
// Reminders, tasks, the entries of feeds and the refusals that are kept for an operator do not count.
//
// Audience: libraries.
func (t *Turn) Overtakes() bool { return t.turn.Message && t.turn.Overtakes }

// Meta returns the value of an entry in the metadata of the call or the message, or an empty string
// if there is no such entry; see [WithMeta]. Any client can send any metadata, so do not base
// permissions on it.
func (v *View) Meta(key string) string {
	v.info.Observe()
	return v.info.Copy().Meta.Get(key)
}

// Caller returns the task's grain, and the user of the turn that started the task.
func (t *TaskTurn) Caller() Caller {
	return Caller{User: t.own.User, Kind: t.own.Kind, Key: t.own.Key}
}

// Meta is like [View.Meta], for the metadata of the turn that started the task.
func (t *TaskTurn) Meta(key string) string { return t.own.Meta.Get(key) }

// prepare sets up the calls of a run at the given grain. It returns the context for the run's handler,
// which holds the run's user and metadata.
func (t *innerCalls) prepare(ctx context.Context, run *kind.SlowRun, of, key string) context.Context {
	t.run, t.own = run, run.Info.Copy()
	t.own.Kind, t.own.Key = of, key
	t.own.CallID, t.own.Afresh = 0, false
	t.own.Extend()
	inherited := run.Info.Inherited()
	if inherited == nil {
		return ctx
	}
	t.inherited = new(inherited.Copy())
	t.inherited.Extend()
	return callinfo.With(tracing.JoinUnsampled(ctx, run.Info), t.inherited)
}

// infoFor returns the caller and the metadata of a call that the run makes with the given context.
func (t *innerCalls) infoFor(ctx context.Context, op *handles.Operation) *callinfo.Info {
	switch added := callinfo.From(ctx); {
	case added != nil && added != t.inherited:
		merged := t.own
		merged.Overlay(added)
		return &merged
	case t.inherited == nil && !runsHandlers(op): // a built-in kind needs the calling grain only to ignore the user
		return nil
	default:
		return &t.own
	}
}

// runsHandlers reports whether an operation calls a user-defined kind, by itself or in a transaction.
func runsHandlers(op *handles.Operation) bool {
	q, _ := op.Request.(*quernv1.TransactionServiceCommitRequest)
	return op.Method.Kind == invoke.KindGrain || slices.ContainsFunc(q.GetOperations(), isCall)
}

// Internal returns a copy of an [OnWrite] or [OnRead] part whose method is internal. Only grains can call an
// internal method or send messages to it. Any other caller fails with DENIED, even in the node's own process.
//
// Audience: generated code.
func (p Part[S]) Internal() Part[S] {
	p.part.internal = true
	return p
}

// RefuseClient implements kind.Restricter.
func (m *machine) RefuseClient(request proto.Message) error {
	if !slices.ContainsFunc(m.handlers, func(h *handler) bool { return h.internal }) {
		return nil
	}
	if h := m.find(plainCommand(request).GetMethod()); h != nil && h.internal {
		return h.errInternal()
	}
	return nil
}

func (m *method) errInternal() error {
	return failure.New(failure.Denied, "%s is an internal method, which only grains may call", m)
}
