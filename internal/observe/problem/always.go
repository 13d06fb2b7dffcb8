package problem

import (
	"context"
	"log/slog"
)

type alwaysKey struct{}

// Always returns the context for a record that an operator needs after an incident, such as the line about a purge.
// A logger from [List.Watch] writes such a record whatever its level, unless that logger does not even write errors.
// The same holds for every record with the message "audit", which libraries on the public API log too.
func Always(ctx context.Context) context.Context {
	return context.WithValue(ctx, alwaysKey{}, true)
}

// IsAlways reports whether a record is one of those that [Always] describes.
func IsAlways(ctx context.Context, r slog.Record) bool {
	return r.Message == "audit" || ctx.Value(alwaysKey{}) != nil
}

// alwaysHandler implements Always for the handler that it wraps.
type alwaysHandler struct{ slog.Handler }

func (h alwaysHandler) Enabled(ctx context.Context, level slog.Level) bool {
	if level >= slog.LevelInfo {
		level = max(level, slog.LevelError) // Handle decides
	}
	return h.Handler.Enabled(ctx, level)
}

func (h alwaysHandler) Handle(ctx context.Context, r slog.Record) error {
	if IsAlways(ctx, r) || h.Handler.Enabled(ctx, r.Level) {
		return h.Handler.Handle(ctx, r)
	}
	return nil
}

func (h alwaysHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return alwaysHandler{h.Handler.WithAttrs(attrs)}
}

func (h alwaysHandler) WithGroup(name string) slog.Handler {
	return alwaysHandler{h.Handler.WithGroup(name)}
}
