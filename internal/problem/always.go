package problem

import (
	"context"
	"log/slog"
)

type alwaysKey struct{}

// Always returns the context for a record that an operator needs after an incident, such as a line of the audit trail.
// A logger from [List.Watch] writes such a record whatever its level, unless that logger does not even write errors.
func Always(ctx context.Context) context.Context {
	return context.WithValue(ctx, alwaysKey{}, true)
}

// alwaysHandler implements Always for the handler that it wraps.
type alwaysHandler struct{ slog.Handler }

func (h alwaysHandler) Enabled(ctx context.Context, level slog.Level) bool {
	if level >= slog.LevelInfo && ctx.Value(alwaysKey{}) != nil {
		level = max(level, slog.LevelError)
	}
	return h.Handler.Enabled(ctx, level)
}

func (h alwaysHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return alwaysHandler{h.Handler.WithAttrs(attrs)}
}

func (h alwaysHandler) WithGroup(name string) slog.Handler {
	return alwaysHandler{h.Handler.WithGroup(name)}
}
