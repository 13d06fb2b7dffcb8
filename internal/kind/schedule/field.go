package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A field describes one of the five fields of a cron expression.
type field struct {
	name      string
	low, high int
	// cycle is the number of distinct values. The days of the week have seven, because both 0 and 7
	// are Sunday.
	cycle int
	// names holds the names of the values, starting at low.
	names []string
	// hasLast is true if the field accepts L and L-N.
	hasLast bool
}

var fields = [...]field{
	{name: "minute", high: 59, cycle: 60},
	{name: "hour", high: 23, cycle: 24},
	{name: "day of the month", low: 1, high: 31, cycle: 31, hasLast: true},
	{name: "month", low: 1, high: 12, cycle: 12, names: strings.Fields("jan feb mar apr may jun jul aug sep oct nov dec")},
	{name: "day of the week", high: 7, cycle: 7, names: strings.Fields("sun mon tue wed thu fri sat")},
}

// A set is a set of numbers from 0 to 63.
type set uint64

func (s set) has(n int) bool { return s&(1<<n) != 0 }

// A selection is the parsed text of a field.
type selection struct {
	values set
	// beforeLast holds days of the month, counted backward from the last day, which is 0.
	beforeLast set
	// wild is true if the text begins with a wildcard. Like cron, a schedule looks only at the first
	// character, so "*/2" is wild and "0-59" is not.
	wild bool
}

// parse parses a comma-separated list, which must not be empty.
func (f field) parse(text string) (selection, error) {
	text = strings.ToLower(strings.ReplaceAll(text, "?", "*"))
	s := selection{wild: text[0] == '*'}
	for item := range strings.SplitSeq(text, ",") {
		switch {
		case f.hasLast && item == "l":
			s.beforeLast |= 1
		case f.hasLast && strings.HasPrefix(item, "l-"):
			days, err := field{low: 1, high: 30}.parseValue(item[len("l-"):])
			if err != nil {
				return selection{}, err
			}
			s.beforeLast |= 1 << days
		default:
			values, err := f.parseItem(item)
			if err != nil {
				return selection{}, err
			}
			s.values |= values
		}
	}
	return s, nil
}

// parseItem parses a value, a range or a wildcard, with an optional step.
func (f field) parseItem(item string) (set, error) {
	span, stepText, hasStep := strings.Cut(item, "/")
	first, last, err := f.parseSpan(span)
	if err != nil {
		return 0, err
	}
	step := 1
	if hasStep {
		step, err = strconv.Atoi(stepText)
		if err != nil || step < 1 {
			return 0, fmt.Errorf("the step %q is not a positive number", stepText)
		}
		if !strings.Contains(span, "-") {
			last = f.high
		}
	}
	if last < first {
		last += f.cycle
	}
	var values set
	for n := first; n <= last; n++ {
		if (n-first)%step == 0 {
			values |= 1 << (f.low + (n-f.low)%f.cycle)
		}
	}
	return values, nil
}

// parseSpan returns the bounds of a value, a range or a wildcard.
func (f field) parseSpan(span string) (first, last int, err error) {
	if span == "*" {
		return f.low, f.high, nil
	}
	firstText, lastText, isRange := strings.Cut(span, "-")
	if isRange && strings.Contains(span, "*") {
		return 0, 0, errors.New("a range must not contain a wildcard")
	}
	first, err = f.parseValue(firstText)
	if err != nil || !isRange {
		return first, first, err
	}
	last, err = f.parseValue(lastText)
	return first, last, err
}

func (f field) parseValue(text string) (int, error) {
	if text == "" {
		return 0, errors.New("a value is missing")
	}
	if i := slices.Index(f.names, text); i >= 0 {
		return f.low + i, nil
	}
	if n, err := strconv.Atoi(text); err == nil && f.low <= n && n <= f.high {
		return n, nil
	}
	if f.names != nil {
		return 0, fmt.Errorf("%q is neither a number from %d to %d nor a name such as %q", text, f.low, f.high, f.names[0])
	}
	return 0, fmt.Errorf("%q is not a number from %d to %d", text, f.low, f.high)
}
