package command

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
)

// watchPosition is the epoch and sequence number of an event. With --json, each line includes both
// numbers.
type watchPosition struct {
	Epoch    uint64 `json:"epoch,string"` // a string, because the number exceeds 2^53
	Sequence uint64 `json:"sequence"`
}

// watchEvents prints one line for each event of a key, until SIGINT or SIGTERM. The timeout
// applies only to the first event. After the first event, the watch survives broken connections
// and node restarts.
//
// A watch receives an event whenever the watch is re-established, even if nothing has changed. To
// suppress such duplicates, watchEvents compares the summaries that the function state returns for
// consecutive events.
func watchEvents[E any](ctx context.Context, r *remote, a *app, events func(context.Context, connection) iter.Seq2[E, error], state func(E) any, show func(E)) error {
	return r.untilStopped(ctx, a, func(ctx context.Context, begun func(), c connection) error {
		var last any
		for e, err := range events(ctx, c) {
			if err != nil {
				return err
			}
			begun()
			current := state(e)
			if current == last {
				continue
			}
			show(e)
			if last = current; a.out.err != nil {
				return nil // the output can no longer be written
			}
		}
		return nil
	})
}

// untilStopped is like untilInterrupted, but returns nil if f ends because of SIGINT or SIGTERM, or
// because the output can no longer be written.
func (r *remote) untilStopped(ctx context.Context, a *app, f func(ctx context.Context, begun func(), c connection) error) error {
	ctx, release := untilSignal(ctx)
	defer release()
	err := r.untilInterrupted(ctx, a, f)
	if a.out.err != nil || (ctx.Err() != nil && errors.Is(err, context.Canceled)) {
		return nil
	}
	return err
}

// untilInterrupted is like remote.call, but for a command that runs until it is interrupted. The
// timeout applies only until f calls the callback that f receives as an argument.
func (r *remote) untilInterrupted(ctx context.Context, a *app, f func(ctx context.Context, begun func(), c connection) error) error {
	if r.Timeout <= 0 {
		return cli.Usagef("--timeout %v: must be greater than 0", r.Timeout)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(r.Timeout, func() { cancel(context.DeadlineExceeded) })
	defer late.Stop()
	c, err := a.connect(ctx, "--addr", r.Addr, &r.identity, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	return f(ctx, func() { late.Stop() }, c)
}

type counterWatchCommand struct{ counterKey }

// Run prints the counter's value and every change to it.
func (k *counterWatchCommand) Run(ctx context.Context, a *app) error {
	return watchEvents(ctx, &k.remote, a,
		func(ctx context.Context, c connection) iter.Seq2[handles.CounterEvent, error] {
			return handles.NewCounter(c, k.Key).Watch(ctx)
		},
		k.state(),
		func(e handles.CounterEvent) {
			k.print(a, e.Value, struct {
				counted
				Found     bool  `json:"found"`
				TTLMillis int64 `json:"ttl_ms"`
				watchPosition
			}{newCounted(k.Key, e.Value, 0), e.Found, millis(e.TTL), watchPosition(e.Place)})
		})
}

// expiryTolerance is how much the expiry times of two events may differ and still count as equal.
const expiryTolerance = 100 * time.Millisecond

// state returns a function that summarizes a counter event. With --json, the summary includes the
// expiry time.
func (k *counterWatchCommand) state() func(handles.CounterEvent) any {
	var expires time.Time // zero if the counter does not expire
	return func(e handles.CounterEvent) any {
		if !k.JSON {
			return e.Value
		}
		if at := time.Now().Add(e.TTL); e.TTL == 0 {
			expires = time.Time{}
		} else if at.Sub(expires).Abs() > expiryTolerance {
			expires = at
		}
		return [...]any{e.Value, e.Found, expires}
	}
}

type mapWatchCommand struct{ entryKey }

// Run prints the entry's value and every change to it.
func (k *mapWatchCommand) Run(ctx context.Context, a *app) error {
	return watchEvents(ctx, &k.remote, a,
		func(ctx context.Context, c connection) iter.Seq2[handles.MapEvent, error] {
			return handles.NewMapEntry(c, k.Key).Watch(ctx)
		},
		func(e handles.MapEvent) any { return e.Version },
		func(e handles.MapEvent) {
			k.print(a, watchedText(e.MapValue, a.out.terminal), struct {
				entry
				TTLMillis int64 `json:"ttl_ms"`
				watchPosition
			}{newEntry(k.Key, e.Value, e.Version, e.Found()), millis(e.TTL), watchPosition(e.Place)})
		})
}

// watchedText formats a value on one line, because each line of the output is one event. If the
// value is not a single line of plain text, the value is quoted, with shell syntax on a terminal
// and with Go syntax otherwise.
func watchedText(v handles.MapValue, terminal bool) string {
	switch text := string(v.Value); {
	case !v.Found():
		return "(absent)"
	case terminal && text != "(absent)":
		return printable(text)
	case !utf8.ValidString(text), strings.ContainsFunc(text, isInvisible), text == "(absent)":
		return strconv.Quote(text)
	default:
		return text
	}
}

type lockWatchCommand struct{ lockKey }

// Run prints the lock's holder and every later change to the lock.
func (k *lockWatchCommand) Run(ctx context.Context, a *app) error {
	return watchEvents(ctx, &k.remote, a,
		func(ctx context.Context, c connection) iter.Seq2[handles.LockEvent, error] {
			return handles.NewLock(c, k.Key).Watch(ctx)
		},
		func(e handles.LockEvent) any { return holdersText(e) },
		func(e handles.LockEvent) { k.printEvent(a, e) })
}

// holdersText summarizes a lock event, leaving out the event's position and the remaining lease
// times.
func holdersText(e handles.LockEvent) string {
	e.Place, e.Holders = handles.Place{}, slices.Clone(e.Holders)
	for i := range e.Holders {
		e.Holders[i].TTL = 0
	}
	return fmt.Sprint(e)
}

func (k *lockWatchCommand) printEvent(a *app, e handles.LockEvent) {
	first := handles.LockHold{}
	if len(e.Holders) > 0 {
		first = e.Holders[0]
	}
	switch {
	case k.JSON:
		a.printJSON(struct {
			Key       string `json:"key"`
			Held      bool   `json:"held"`
			Owner     string `json:"owner"`
			Token     uint64 `json:"token,string"`
			TTLMillis int64  `json:"ttl_ms"`
			Holds     int    `json:"holds"`
			Waiters   int    `json:"waiters"`
			watchPosition
		}{k.Key, e.Held, first.Owner, first.Token, millis(first.TTL), e.Holds, e.Waiters, watchPosition(e.Place)})
	case e.Held:
		fmt.Fprintf(a.stdout, "held by %s, %d in all, token %d, %d waiting\n", printable(first.Owner), e.Holds, first.Token, e.Waiters)
	default:
		fmt.Fprintf(a.stdout, "free, %d waiting\n", e.Waiters)
	}
}
