package main

import (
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
}

// A Take carries its rule, so a changed rule applies to the counts that exist. Negative hits are a refund.
type Take struct {
	Rule

	Hits int64
}

// exceeds reports whether a take needs more than what is left. One without hits asks whether anything is left.
func (q Take) exceeds(left int64) bool { return q.Hits >= 0 && max(q.Hits, 1) > left }

// Status is what a limit has left, and the time until it has everything again.
type Status struct {
	Left  int64
	Reset time.Duration
}

func overLimit(left int64, wait time.Duration) error {
	return OverLimit.Refuse("over the limit").With("left", strconv.FormatInt(max(left, 0), 10)).After(wait)
}

// Window counts the hits of one key in the current period. It expires with that period.
//
//quern:kind
type Window struct{ Used int64 }

// Take counts hits, unless they exceed the limit.
//
//quern:refuses OverLimit
func (w *Window) Take(t *grains.Turn, q Take) (Status, error) {
	if t.ExpiresAt().IsZero() {
		t.ExpireAt(q.Unit.end(t.Now()))
	}
	reset := t.ExpiresAt().Sub(t.Now())
	if left := q.Limit - w.Used; q.exceeds(left) {
		return Status{}, overLimit(left, reset)
	}
	w.Used = max(w.Used+q.Hits, 0)
	return Status{Left: max(q.Limit-w.Used, 0), Reset: reset}, nil
}

// Bucket is the token bucket of one key. It expires when it is full again.
//
//quern:kind
type Bucket struct {
	// Missing is what the bucket lacked at the Unix millisecond At. So that no rounding occurs, a token has
	// as many parts as the rule's unit has milliseconds, and each millisecond adds Limit parts.
	Missing, At int64
}

// Take takes a token for each hit, unless there are too few.
//
//quern:refuses OverLimit
func (b *Bucket) Take(t *grains.Turn, q Take) (Status, error) {
	now, token := t.Now().UnixMilli(), lengths[q.Unit].Milliseconds()
	refill := func(parts int64) time.Duration { return time.Duration((parts+q.Limit-1)/q.Limit) * time.Millisecond }
	size := q.Burst * token
	missing := min(b.Missing, size)
	missing = max(missing-min(max(now-b.At, 0), refill(missing).Milliseconds())*q.Limit, 0)
	if left := (size - missing) / token; q.exceeds(left) {
		needed := min(max(q.Hits, 1), q.Burst+1) * token
		return Status{}, overLimit(left, refill(missing+needed-size))
	}
	b.Missing, b.At = max(missing+max(q.Hits, -q.Burst)*token, 0), now
	t.ExpireAt(t.Now().Add(refill(b.Missing)))
	return Status{Left: (size - b.Missing) / token, Reset: refill(b.Missing)}, nil
}

// Quota counts the hits of one key in each calendar month. It expires a year after the last month in which it was used.
//
//quern:kind
type Quota struct {
	Used map[string]int64 // by month, such as "2030-01"
}

// Take counts hits, unless they exceed this month's limit.
//
//quern:refuses OverLimit
func (s *Quota) Take(t *grains.Turn, q Take) (Status, error) {
	name, end := t.Now().UTC().Format("2006-01"), month.end(t.Now())
	if left := q.Limit - s.Used[name]; q.exceeds(left) {
		return Status{}, overLimit(left, end.Sub(t.Now()))
	}
	if s.Used == nil {
		s.Used = make(map[string]int64)
	}
	s.Used[name] = max(s.Used[name]+q.Hits, 0)
	t.ExpireAt(end.AddDate(1, 0, 0))
	return Status{Left: max(q.Limit-s.Used[name], 0), Reset: end.Sub(t.Now())}, nil
}

// Usage returns the hits of each month, for billing.
func (s *Quota) Usage(*grains.View) map[string]int64 { return s.Used }
