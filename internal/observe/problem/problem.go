// Package problem declares the health conditions that a node can report, and collects those that it logs.
//
// Each [Condition] is declared once, in conditions.go, with its threshold, its remedy and its alert. Package health
// detects most of them for "quern top" and the console, and "make docs" writes deploy/alerts.yaml from them.
//
// Code that goes on although it could not make a check, or could not use a stored record, must tell the
// operator. It adds [Condition.Recent], [Condition.Lasting] or [Condition.Until] to the warning that it logs anyway:
//
//	log.Warn("the continuous backup has a gap", slog.Any("err", err), problem.BackupGap.Recent())
//
// A node's logger writes to a [List], so the code needs nothing but its logger.
package problem

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/text/secret"
)

// RepeatEvery is how often code should log a [Condition.Recent] problem that keeps occurring.
const RepeatEvery = 10 * time.Minute

const (
	// recentFor is how long a List keeps a recent problem after its last record.
	recentFor = time.Hour
	// maxLasting limits the problems of [Condition.Lasting] in a List. The others are bounded by their messages and names.
	maxLasting = 100
	// maxValueBytes limits the text of each attribute in a problem.
	maxValueBytes = 500
)

// remedy is the value of the attribute that marks a record as a problem.
type remedy struct {
	text    string
	lasting bool
	name    string // empty unless the remedy comes from Until
}

// LogValue implements slog.LogValuer.
func (r remedy) LogValue() slog.Value { return slog.StringValue(r.text) }

// Recent marks a warning or an error as a problem for the next hour. Of the records with the same
// message, only the latest is shown.
func (c *Condition) Recent() slog.Attr {
	return slog.Any("remedy", remedy{text: c.Remedy})
}

// Lasting is like [Condition.Recent] for a problem that lasts until the node stops, such as a check that was
// left out at the start. Records with different attributes are different problems.
func (c *Condition) Lasting() slog.Attr {
	return slog.Any("remedy", remedy{text: c.Remedy, lasting: true})
}

// Until is like [Condition.Lasting] for a problem that ends with a record that has [Solved] with the same name. Of
// the records with that name, only the latest is shown.
func (c *Condition) Until(name string) slog.Attr {
	return slog.Any("remedy", remedy{text: c.Remedy, lasting: true, name: name})
}

// solved is the value of the attribute that ends a problem.
type solved string

// LogValue implements slog.LogValuer.
func (s solved) LogValue() slog.Value { return slog.StringValue(string(s)) }

// Solved marks a record of level Info as the end of the named problem, if there is one. The name of a
// [Condition.Recent] problem is its message.
func Solved(name string) slog.Attr {
	return slog.Any("solved", solved(name))
}

// Problem describes a marked record.
type Problem struct {
	What   string // the record's message and attributes
	Remedy string
	Urgent bool // the record is an error
}

// List collects the problems of one node. The zero value is an empty list. Its methods may be called
// concurrently.
type List struct {
	mu sync.Mutex
	// known is keyed by the message of a recent problem, and by the name or the text of a lasting one.
	known map[string]occurrence
	// leftOut counts the records of lasting problems for which there was no room, and urgent is set if any
	// of them was an error.
	leftOut int
	urgent  bool
}

type occurrence struct {
	Problem
	at time.Time // zero if the problem is lasting
}

// Watch returns a logger that writes to the given logger, and adds the marked records to l.
func (l *List) Watch(to *slog.Logger) *slog.Logger {
	return slog.New(watched{slog.NewMultiHandler(alwaysHandler{to.Handler()}, handler{list: l}), l})
}

// watched is the handler of a logger that Watch has returned.
type watched struct {
	slog.Handler
	list *List
}

// Watched returns a logger and its List. If the given logger is a result of Watch, it is returned with
// the problems that have been logged so far.
func Watched(log *slog.Logger) (*slog.Logger, *List) {
	if w, ok := log.Handler().(watched); ok {
		return log, w.list
	}
	l := new(List)
	return l.Watch(log), l
}

// IsWatched reports whether a logger is a result of [List.Watch].
func IsWatched(log *slog.Logger) bool {
	_, ok := log.Handler().(watched)
	return ok
}

// Current returns the problems that have not ended.
func (l *List) Current() (all []Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(l.known)) {
		last := l.known[name]
		switch {
		case last.at.IsZero():
			all = append(all, last.Problem)
		case time.Since(last.at) < recentFor:
			last.What += ", most recently at " + last.at.UTC().Format("15:04 UTC")
			all = append(all, last.Problem)
		}
	}
	if l.leftOut > 0 {
		all = append(all, Problem{
			What:   fmt.Sprintf("further problems are only in the node's log: %d", l.leftOut),
			Remedy: `Search the log for the attribute "remedy".`,
			Urgent: l.urgent,
		})
	}
	return all
}

func (l *List) add(message string, p Problem, mark remedy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.known == nil {
		l.known = make(map[string]occurrence)
	}
	_, repeated := l.known[p.What]
	switch {
	case !mark.lasting:
		l.known[message] = occurrence{Problem: p, at: time.Now()}
	case mark.name != "":
		l.known[mark.name] = occurrence{Problem: p}
	case repeated || len(l.known) < maxLasting:
		l.known[p.What] = occurrence{Problem: p}
	default:
		l.leftOut++
		l.urgent = l.urgent || p.Urgent
	}
}

func (l *List) remove(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.known, name)
}

// handler implements slog.Handler for a List. It ignores groups.
type handler struct {
	list  *List
	attrs []slog.Attr
}

func (handler) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }

func (h handler) WithGroup(string) slog.Handler { return h }

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.list, slices.Concat(h.attrs, attrs)}
}

func (h handler) Handle(_ context.Context, r slog.Record) error {
	attrs := slices.AppendSeq(slices.Clone(h.attrs), r.Attrs)
	for i, a := range attrs {
		switch mark := a.Value.Any().(type) {
		case solved:
			h.list.remove(string(mark))
		case remedy:
			what := describe(r.Message, slices.Concat(attrs[:i], attrs[i+1:]))
			h.list.add(r.Message, Problem{What: what, Remedy: mark.text, Urgent: r.Level >= slog.LevelError}, mark)
		}
	}
	return nil
}

// describe returns a message with its attributes. The text is valid UTF-8, as a protobuf string must be.
func describe(message string, attrs []slog.Attr) string {
	if len(attrs) == 0 {
		return message
	}
	details := make([]string, len(attrs))
	for i, a := range attrs {
		value := secret.Hide(a.Value.Resolve().String())
		details[i] = a.Key + ": " + value[:min(len(value), maxValueBytes)]
	}
	return strings.ToValidUTF8(fmt.Sprintf("%s (%s)", message, strings.Join(details, ", ")), "")
}
