// Package tracing creates the OpenTelemetry spans of nodes and clients. It depends only on the OpenTelemetry API,
// not on the SDK.
//
// Between spans, a trace travels as W3C text in a [callinfo.Info]. A call from Go whose trace is not
// sampled carries only that decision ([AsUnsampled]), which costs no allocation.
//
// Asking a sampler costs about as much as a whole embedded call. A trace therefore starts only at a
// request that is expensive anyway ([Tracer.Serve]) and at a traced reminder ([Tracer.Handle]). All
// other spans only join a sampled trace.
//
// Spans hold declared names, numbers and the reasons of failures. They never hold keys, requests,
// replies, users, metadata or the text of errors, any of which may be confidential.
package tracing

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// scope is the instrumentation scope of all spans.
const scope = "github.com/quern-io/quern"

// These are the attributes of spans; docs/reference/observability.md describes them.
const (
	keyNode       attribute.Key = "quern.node"
	keyOwner      attribute.Key = "quern.owner"
	keyShard      attribute.Key = "quern.shard"
	keySource     attribute.Key = "quern.source"
	keyAttempt    attribute.Key = "quern.attempt"
	keyOperations attribute.Key = "quern.operations"
	keyRefusal    attribute.Key = "quern.refusal"
	keyError      attribute.Key = "error.type"
)

// Method names a method of a user-defined kind.
type Method struct{ Kind, Name string }

// Tracer starts the spans of a node or a client. Its methods may be called concurrently.
type Tracer struct {
	tracer trace.Tracer
	// common holds the attributes that all of the tracer's spans have.
	common trace.SpanStartOption
	// declared holds the span name of each method that a node serves. It is nil for a client, whose
	// program has declared every method that it calls.
	declared map[Method]string
}

// New returns the tracer of a node that serves the given methods. It returns nil if provider is nil.
func New(provider trace.TracerProvider, node string, methods []Method) *Tracer {
	if provider == nil {
		return nil
	}
	t := &Tracer{tracer: provider.Tracer(scope), common: trace.WithAttributes(keyNode.String(node)), declared: make(map[Method]string)}
	for _, m := range methods {
		t.declared[m] = m.Kind + "/" + m.Name
	}
	return t
}

// ForClient returns a tracer that uses the provider of the span in ctx.
func ForClient(ctx context.Context) *Tracer {
	return &Tracer{tracer: trace.SpanFromContext(ctx).TracerProvider().Tracer(scope), common: noAttributes}
}

// These options are shared, so that starting a span need not allocate them.
var (
	noAttributes = trace.WithAttributes()
	asClient     = trace.WithSpanKind(trace.SpanKindClient)
	asServer     = trace.WithSpanKind(trace.SpanKindServer)
	asConsumer   = trace.WithSpanKind(trace.SpanKindConsumer)
	asInternal   = trace.WithSpanKind(trace.SpanKindInternal)
)

// start starts a span, and returns a version of info that carries the span. If the span is not
// sampled, the first result is the zero Span.
func (t *Tracer) start(parent context.Context, info *callinfo.Info, name string, options ...trace.SpanStartOption) (Span, *callinfo.Info) {
	ctx, span := t.tracer.Start(parent, name, append(options, t.common)...)
	if span.SpanContext().IsSampled() {
		return Span{span}, With(ctx, info)
	}
	span.End()
	switch {
	case Present(parent): // the caller's logs may have the trace's ID
		return Span{}, With(ctx, info)
	case Present(ctx):
		return Span{}, AsUnsampled(Without(info))
	default: // the provider creates no spans
		return Span{}, Without(info)
	}
}

// nameOf returns the name of a call's span. A name that the caller has chosen is used only if it is
// declared.
func (t *Tracer) nameOf(m *handles.Method, request any) string {
	if q, ok := request.(interface {
		GetKind() string
		GetMethod() string
	}); ok {
		if t.declared == nil {
			return q.GetKind() + "/" + q.GetMethod()
		}
		if name, ok := t.declared[Method{q.GetKind(), q.GetMethod()}]; ok {
			return name
		}
	}
	return m.Kind + "/" + m.Name
}

// Call starts the span of an operation that a Go program invokes, if the program's trace is sampled.
// It returns the Info with which the operation continues. A poll gets no span, because a watcher sends
// polls for as long as it runs.
func (t *Tracer) Call(ctx context.Context, info *callinfo.Info, op *handles.Operation) (Span, *callinfo.Info) {
	if Carried(info) {
		ctx = parentOf(ctx, info)
	}
	switch span := trace.SpanContextFromContext(ctx); {
	case op.Method == invoke.GrainPoll || !span.IsValid():
		return Span{}, Without(info)
	case span.IsSampled():
		return t.start(ctx, info, t.nameOf(op.Method, op.Request), asClient)
	default:
		return Span{}, AsUnsampled(info)
	}
}

// Batch is like Call for several operations, which share one span. ctx must hold a span.
func (t *Tracer) Batch(ctx context.Context, info *callinfo.Info, operations int) (Span, *callinfo.Info) {
	if !Sampled(ctx) {
		return Span{}, AsUnsampled(info)
	}
	return t.start(ctx, info, "batch", asClient, trace.WithAttributes(keyOperations.Int(operations)))
}

// Serve starts the span of a request from the network, and returns the Info with which the request
// continues. If the request has no valid trace context, the sampler decides whether a new trace starts.
func (t *Tracer) Serve(ctx context.Context, info *callinfo.Info, m *handles.Method, request any) (Span, *callinfo.Info) {
	return t.start(parentOf(ctx, info), info, t.nameOf(m, request), asServer)
}

// Run describes a run of a handler or an attempt of a task.
type Run struct {
	// Name is the name of the span, and Source is as in the metrics.
	Name, Source string
	Shard        uint32
	// Attempt is the number of a task's attempt, or 0.
	Attempt uint32
	// Queued is true unless a caller waits for the run.
	Queued bool
	// Reminder makes the run start a trace of its own, which links to the sender's span. A periodic
	// reminder would otherwise extend one trace forever.
	Reminder bool
}

// Handle starts the span of a run whose Info carries a trace. It returns the Info that the run's
// calls, messages and tasks inherit.
func (t *Tracer) Handle(info *callinfo.Info, run Run) (Span, *callinfo.Info) {
	if Unsampled(info) && !run.Reminder {
		return Span{}, info
	}
	parent := Context(info)
	if !Sampled(parent) {
		return Span{}, Without(info)
	}
	attributes := append(make([]attribute.KeyValue, 0, 3), keySource.String(run.Source), keyShard.Int(int(run.Shard)))
	if run.Attempt != 0 {
		attributes = append(attributes, keyAttempt.Int(int(run.Attempt)))
	}
	options := append(make([]trace.SpanStartOption, 0, 4), asInternal, trace.WithAttributes(attributes...))
	if run.Queued {
		options[0] = asConsumer
	}
	if run.Reminder {
		parent, options = context.Background(), append(options, trace.WithLinks(trace.LinkFromContext(parent)))
	}
	return t.start(parent, info, run.Name, options...)
}

// Commit starts the span in which a call waits for its commit.
func (t *Tracer) Commit(info *callinfo.Info) Span {
	parent := Context(info)
	if !Sampled(parent) {
		return Span{}
	}
	_, span := t.tracer.Start(parent, "commit", t.common)
	return Span{span}
}

// ErrAborted is the error for the span of a call that has panicked or has ended its goroutine.
var ErrAborted error = failure.New(failure.Internal, "the call did not return")

// Span is a span that has started. The zero Span stands for no span, and its methods do nothing.
type Span struct{ span trace.Span }

// Started reports whether s is not the zero Span.
func (s Span) Started() bool { return s.span != nil }

// In returns a context that holds the span.
func (s Span) In(ctx context.Context) context.Context {
	if s.span == nil {
		return ctx
	}
	return trace.ContextWithSpan(ctx, s.span)
}

// Answered ends the span of a call, and records where the call ran.
func (s Span) Answered(origin handles.Origin, err error) {
	if s.span != nil && origin.Node != "" {
		s.span.SetAttributes(keyOwner.String(origin.Node), keyShard.Int(int(origin.Shard)))
	}
	s.End(err)
}

// EndBatch ends the span of a batch, with the first error that is not a refusal.
func (s Span) EndBatch(ops []*handles.Operation) {
	for _, op := range ops {
		if op.Err != nil && !errors.Is(op.Err, failure.Refused) {
			s.End(op.Err)
			return
		}
	}
	s.End(nil)
}

// End ends the span. A refusal is an answer of the application, so it is not marked as an error.
func (s Span) End(err error) {
	if s.span == nil {
		return
	}
	if err != nil {
		if e, ok := errors.AsType[*failure.Error](err); ok && e.Reason == failure.Refused {
			s.span.SetAttributes(keyRefusal.String(string(e.Refusal())))
		} else {
			reason := reasonOf(err).String()
			s.span.SetAttributes(keyError.String(reason))
			s.span.SetStatus(codes.Error, reason)
		}
	}
	s.span.End()
}

func reasonOf(err error) failure.Reason {
	switch e, ok := errors.AsType[*failure.Error](err); {
	case ok:
		return e.Reason
	case errors.Is(err, context.DeadlineExceeded):
		return failure.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		return failure.Canceled
	default:
		return failure.Internal
	}
}
