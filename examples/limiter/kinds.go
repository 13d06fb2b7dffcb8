package main

import (
	"math"
	"strconv"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// OverLimit always has a delay, so it is never stored.
const OverLimit = failure.Refusal("OVER_LIMIT")

// A Unit is the period of a limit, with the name that it has in a file of limits.
type Unit string

const month Unit = "month"

// lengths has the units whose periods are all equally long.
var lengths = map[Unit]time.Duration{
	"second": time.Second, "minute": time.Minute, "hour": time.Hour, "day": 24 * time.Hour, "week": 7 * 24 * time.Hour,
}

func (u Unit) valid() bool { return lengths[u] != 0 || u == month || u == "year" }

// end returns the end of the period that includes a time. The periods are those of the calendar in UTC, and a week begins on Monday.
func (u Unit) end(now time.Time) time.Time {
	if length := lengths[u]; length != 0 {
		return now.Truncate(length).Add(length)
	}
	year, last, _ := now.UTC().Date()
	if u != month {
		last = time.December
	}
	return time.Date(year, last+1, 1, 0, 0, 0, 0, time.UTC)
}

// A Rule allows Limit hits in each Unit. If it has a Burst, it describes a token bucket of that size.
type Rule struct {
	Unit  Unit
	Limit int64
	Burst int64 `json:",omitempty"`
	// Shadow reports an excess instead of refusing it.
	Shadow bool `json:",omitempty"`
}

// A Take carries its rule, so a changed rule applies to the counts that exist. Negative hits are a refund.
type Take struct {
	Rule

	Hits int64
	// Forced hits belong to a request that has been rejected. They may have happened already, so they count even beyond the limit.
	Forced bool `json:",omitempty"`
}

// exceeds reports whether a take needs more than what is left. One without hits asks whether anything is left.
func (q Take) exceeds(left int64) bool { return q.Hits >= 0 && max(q.Hits, 1) > left }

// mayRefuse reports whether an excess is refused. A refusal undoes its turn, so a take that must count returns Status.Over instead.
func (q Take) mayRefuse() bool { return !q.Forced && !q.Shadow }

// Status is what a limit has left, and the time until it has everything again.
type Status struct {
	Left  int64
	Reset time.Duration
	// Over says that the hits exceed the limit. Reset is then the time to wait.
	Over bool `json:",omitempty"`
}

// maxHits is the count at which a window or a quota stops growing. It is exact in every JSON parser.
const maxHits = 1 << 53

func add(used, hits int64) int64 { return min(max(used+hits, 0), maxHits) }

func overLimit(left int64, wait time.Duration) error {
	return OverLimit.Refuse("over the limit").With("left", strconv.FormatInt(max(left, 0), 10)).After(wait)
}

// Window counts the hits of one key in the current period. It expires with that period.
//
//quern:kind
type Window struct{ Used int64 }

// Take counts hits, unless it refuses them.
//
//quern:refuses OverLimit
func (w *Window) Take(t *grains.Turn, q Take) (Status, error) {
	if t.ExpiresAt().IsZero() {
		t.ExpireAt(q.Unit.end(t.Now()))
	}
	reset, over := t.ExpiresAt().Sub(t.Now()), q.exceeds(q.Limit-w.Used)
	if over && q.mayRefuse() {
		return Status{}, overLimit(q.Limit-w.Used, reset)
	}
	w.Used = add(w.Used, q.Hits)
	return Status{Left: max(q.Limit-w.Used, 0), Reset: reset, Over: over}, nil
}

// Peek returns the status without counting the hits.
func (w *Window) Peek(v *grains.View, q Take) Status {
	left := max(q.Limit-w.Used, 0)
	return Status{Left: left, Reset: q.Unit.end(v.Now()).Sub(v.Now()), Over: q.exceeds(left)}
}

// Bucket is the token bucket of one key. It expires when it is full again.
//
//quern:kind
type Bucket struct {
	// Missing is what the bucket lacked at the Unix millisecond At. So that no rounding occurs, a token has
	// as many parts as the rule's unit has milliseconds, and each millisecond adds Limit parts.
	Missing, At int64
	// Owed has the parts of the counted hits that did not fit. They are repaid after the missing ones.
	Owed int64 `json:",omitempty"`
}

// Take takes a token for each hit, unless there are too few. Several hits that it may not refuse are then owed.
//
//quern:refuses OverLimit
func (b *Bucket) Take(t *grains.Turn, q Take) (Status, error) {
	b.advance(t.Now(), q.Rule)
	over := q.exceeds(b.left(q))
	if over && q.mayRefuse() {
		return Status{}, overLimit(b.left(q), b.status(q, over).Reset)
	}
	switch {
	case q.Hits < 0:
		b.fill(q.parts(-q.Hits))
	case !over:
		b.Missing += q.parts(q.Hits)
	case q.mayOwe():
		b.Owed = min(b.Owed+q.parts(q.Hits), q.maxOwed())
	}
	t.ExpireAt(t.Now().Add(q.refill(b.Missing + b.Owed)))
	return b.status(q, over), nil
}

// Peek returns the status without taking tokens.
func (b *Bucket) Peek(v *grains.View, q Take) Status {
	now := *b
	now.advance(v.Now(), q.Rule)
	return now.status(q, q.exceeds(now.left(q)))
}

// advance refills the bucket up to a time, under a rule that may have changed.
func (b *Bucket) advance(to time.Time, r Rule) {
	b.Missing, b.Owed = min(b.Missing, r.parts(r.Burst)), min(b.Owed, r.maxOwed())
	b.fill(min(max(to.UnixMilli()-b.At, 0), r.refill(b.Missing+b.Owed).Milliseconds()) * r.Limit)
	b.At = to.UnixMilli()
}

func (b *Bucket) fill(parts int64) {
	rest := max(parts-b.Missing, 0)
	b.Missing, b.Owed = max(b.Missing-parts, 0), max(b.Owed-rest, 0)
}

// mayOwe reports whether a take can put a bucket into debt. Such a take ignores the debt, and all others wait for it.
// If one take did both, each rejected try of a request would put off the next one.
func (q Take) mayOwe() bool { return q.Hits > 1 }

// lacks returns the parts that are not available to a take.
func (b *Bucket) lacks(q Take) int64 {
	if q.mayOwe() {
		return b.Missing
	}
	return b.Missing + b.Owed
}

func (b *Bucket) left(q Take) int64 { return max(q.parts(q.Burst)-b.lacks(q), 0) / q.parts(1) }

func (b *Bucket) status(q Take, over bool) Status {
	awaited := b.lacks(q)
	if over {
		awaited += q.parts(min(max(q.Hits, 1), q.Burst+1)) - q.parts(q.Burst)
	}
	return Status{Left: b.left(q), Reset: q.refill(awaited), Over: over}
}

// longestRefill bounds the time that a bucket needs to refill, and the time that it needs to repay its debt.
const longestRefill = 366 * 24 * time.Hour

// parts and maxOwed stay below 3.2e18, so that a bucket's sums fit into 63 bits.
func (r Rule) parts(tokens int64) int64 {
	return min(tokens, math.MaxUint32+1) * lengths[r.Unit].Milliseconds()
}

func (r Rule) maxOwed() int64 { return min(r.Limit, 1e8) * longestRefill.Milliseconds() }

// refill returns the time in which a bucket gains some parts.
func (r Rule) refill(parts int64) time.Duration {
	return time.Duration((parts+r.Limit-1)/r.Limit) * time.Millisecond
}

// Quota counts the hits of one key in each calendar month. It expires a year after the last month in which it was used.
//
//quern:kind
type Quota struct {
	Used map[string]int64 // by month, such as "2030-01"
	// Forced has the part of Used that was forced.
	Forced map[string]int64 `json:",omitempty"`
}

const monthLayout = "2006-01"

func addTo(months map[string]int64, name string, hits int64) map[string]int64 {
	if months == nil {
		months = make(map[string]int64)
	}
	months[name] = add(months[name], hits)
	return months
}

// Take counts hits for this month, unless it refuses them.
//
//quern:refuses OverLimit
func (s *Quota) Take(t *grains.Turn, q Take) (Status, error) {
	name, end := t.Now().UTC().Format(monthLayout), month.end(t.Now())
	reset, over := end.Sub(t.Now()), q.exceeds(q.Limit-s.Used[name])
	if over && q.mayRefuse() {
		return Status{}, overLimit(q.Limit-s.Used[name], reset)
	}
	s.Used = addTo(s.Used, name, q.Hits)
	if q.Forced && q.Hits > 0 {
		s.Forced = addTo(s.Forced, name, q.Hits)
	}
	t.ExpireAt(end.AddDate(1, 0, 0))
	return Status{Left: max(q.Limit-s.Used[name], 0), Reset: reset, Over: over}, nil
}

// Peek returns the status without counting the hits.
func (s *Quota) Peek(v *grains.View, q Take) Status {
	left := max(q.Limit-s.Used[v.Now().UTC().Format(monthLayout)], 0)
	return Status{Left: left, Reset: month.end(v.Now()).Sub(v.Now()), Over: q.exceeds(left)}
}

// Hits divides the hits of a month by the answer that their requests have got. Only the gateway knows
// whether those over the limit have happened: it has either reported them after a response, or asked for them in vain.
type Hits struct{ OK, OverLimit int64 }

// Usage returns the hits of each month, for billing.
func (s *Quota) Usage(*grains.View) map[string]Hits {
	months := make(map[string]Hits)
	for name, used := range s.Used {
		over := min(s.Forced[name], used) // a refund lowers OK first
		months[name] = Hits{OK: used - over, OverLimit: over}
	}
	return months
}
