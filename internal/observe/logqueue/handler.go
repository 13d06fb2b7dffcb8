package logqueue

import (
	"context"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
)

const (
	// handlerPatience is long, because a program's tests may read the log right after a call, even on a busy machine.
	handlerPatience = 500 * time.Millisecond
	// attrBytes is the assumed size of an attribute, apart from its strings.
	attrBytes = 64
)

// ToLogger returns a logger that queues records for a program's logger. A logger that is nil or comes from this
// package is returned unchanged, with a nil Queue.
func ToLogger(to *slog.Logger) (*slog.Logger, *Queue) {
	if to == nil || problem.IsWatched(to) {
		return to, nil
	}
	q := &Queue{patience: handlerPatience}
	return q.logger(handler{Handler: to.Handler(), queue: q}), q
}

type handler struct {
	slog.Handler

	queue *Queue
	with  extent // of the attributes from WithAttrs, which a handler may keep unformatted
}

// extent describes the memory of some attributes.
type extent struct {
	bytes int
	// borrowed is set if a value may change once the caller continues, as a grain's state does.
	borrowed bool
}

// resolve returns an attribute without any slog.LogValuer, and adds it to e.
func (e *extent) resolve(a slog.Attr) slog.Attr {
	a.Value = a.Value.Resolve()
	e.bytes += attrBytes + len(a.Key)
	switch v := a.Value.Any().(type) {
	case nil, error:
	case string:
		e.bytes += len(v)
	case []string:
		a.Value = slog.AnyValue(slices.Clone(v))
	case []slog.Attr:
		a.Value = slog.GroupValue(e.resolveAll(v)...)
	default:
		if a.Value.Kind() == slog.KindAny {
			e.measure(reflect.ValueOf(v))
		}
	}
	return a
}

// measure adds a value of any type to e. The record has its own copy of a value that has no references.
func (e *extent) measure(v reflect.Value) {
	switch kind := v.Kind(); {
	case kind == reflect.String:
		e.bytes += v.Len()
	case kind == reflect.Bool, v.CanInt(), v.CanUint(), v.CanFloat(), v.Type() == reflect.TypeFor[time.Time]():
		e.bytes += int(v.Type().Size())
	case kind == reflect.Array:
		for i := range v.Len() {
			e.measure(v.Index(i))
		}
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			e.measure(field)
		}
	default:
		e.borrowed = true
	}
}

func (e *extent) resolveAll(attrs []slog.Attr) []slog.Attr {
	resolved := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		resolved[i] = e.resolve(a)
	}
	return resolved
}

// Handle implements slog.Handler. It cannot queue a record with a borrowed value. Nor can it replace the value by
// its text, because the program's handler may recognize secrets by their types.
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	e := h.with
	resolved := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	for a := range r.Attrs {
		resolved.AddAttrs(e.resolve(a))
	}
	switch {
	case !e.borrowed:
		h.queue.add(attrBytes+len(r.Message)+e.bytes, func() error { return h.Handler.Handle(ctx, resolved) })
	case h.queue.isLate() && !problem.IsAlways(ctx, r):
		h.queue.dropped.Add(1)
	default:
		err := h.Handler.Handle(ctx, resolved)
		if err != nil {
			h.queue.noteFailure()
		}
		return err
	}
	return nil
}

// WithAttrs implements slog.Handler.
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(h.with.resolveAll(attrs))
	return h
}

// WithGroup implements slog.Handler.
func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}
