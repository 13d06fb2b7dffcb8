package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

// This file describes the files of limits, which have the form that Envoy's own limiter reads, plus the options burst and count_rejected.

// A domain is the content of one file.
type domain struct {
	Name        string `yaml:"domain"`
	Descriptors descriptors
	// CountRejected says whether the hits of a rejected request count; see service.countsRejected.
	CountRejected *bool `yaml:"count_rejected"`

	file string
}

// descriptors are the alternatives for one entry of a request's descriptor.
type descriptors []*descriptor

type descriptor struct {
	// Without a Value, the descriptor matches every value. Each * in a Value matches any text.
	Key, Value  string
	Limit       *rateLimit `yaml:"rate_limit"`
	Descriptors descriptors
	// Shared gives all values that match one count.
	Shared bool `yaml:"share_threshold"`
	// Shadow makes the limit count without rejecting.
	Shadow bool `yaml:"shadow_mode"`

	// These options only name the metrics of Envoy's limiter, and are ignored.
	DetailedMetric bool `yaml:"detailed_metric"`
	ValueToMetric  bool `yaml:"value_to_metric"`

	// These options are refused.
	QuotaMode bool `yaml:"quota_mode"`
	Metadata  map[string]any
}

type rateLimit struct {
	Unit       string
	Multiplier *count `yaml:"unit_multiplier"` // must be 1
	Requests   *count `yaml:"requests_per_unit"`
	Burst      *count
	Unlimited  bool
	// If a request matches this limit, those with the names in Replaces do not apply to it.
	Name     string
	Replaces []limitName

	// shadow is the path of the limit's descriptor if that is in shadow mode, and otherwise empty.
	shadow string
}

type limitName struct{ Name string }

// A count has only decimal digits, because YAML would read 010 as 8, and 1.000 as 1.
type count uint32

// UnmarshalYAML implements yaml.Unmarshaler.
func (c *count) UnmarshalYAML(node *yaml.Node) error {
	n, err := strconv.ParseUint(node.Value, 10, 32)
	if err != nil || strconv.FormatUint(n, 10) != node.Value {
		return fmt.Errorf("line %d: %q is not a number from 0 to 4294967295 in plain digits, without leading zeros", node.Line, node.Value)
	}
	*c = count(n)
	return nil
}

func (d *domain) check() error {
	switch {
	case d.Name == "":
		return errors.New("the option domain is missing")
	case strings.Contains(d.Name, "${"):
		return fmt.Errorf("the domain is %q, but variables are not expanded", d.Name)
	}
	return d.Descriptors.prepare(d.Name)
}

// prepare marks the limits in shadow mode below a path, or returns the first mistake there.
func (all descriptors) prepare(path string) error {
	if strings.ContainsFunc(path, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return fmt.Errorf("%q has an invisible character", path)
	}
	seen := make(map[[2]string]bool)
	for _, d := range all {
		if d == nil || d.Key == "" {
			return fmt.Errorf("%s: a descriptor has no key", path)
		}
		own := strings.TrimSuffix(path+"/"+d.Key+"="+d.Value, "=")
		if seen[[2]string{d.Key, d.Value}] {
			return fmt.Errorf("%s: the descriptor occurs twice", own)
		}
		seen[[2]string{d.Key, d.Value}] = true
		if err := errors.Join(d.check(), d.Limit.check()); err != nil {
			return fmt.Errorf("%s: %w", own, err)
		}
		if d.Shadow && d.Limit != nil {
			d.Limit.shadow = own
		}
		if err := d.Descriptors.prepare(own); err != nil {
			return err
		}
	}
	return nil
}

func (d *descriptor) check() error {
	switch {
	case d.QuotaMode:
		return errors.New("quota_mode is not supported: each exhausted limit rejects a request")
	case len(d.Metadata) != 0:
		return errors.New("metadata is not supported: responses have no dynamic metadata")
	case strings.Contains(d.Key, "*"):
		return errors.New("* is supported only in a value")
	case d.Shared && !strings.Contains(d.Value, "*"):
		return errors.New("share_threshold needs a value with *")
	}
	return nil
}

// check accepts a nil receiver.
func (l *rateLimit) check() error {
	if l == nil {
		return nil
	}
	switch rule := l.rule(); {
	case slices.Contains(l.Replaces, limitName{}) || slices.Contains(l.Replaces, limitName{l.Name}):
		return errors.New("each entry of replaces must have the name of another limit")
	case l.Unlimited && (l.Unit != "" || l.Burst != nil):
		return errors.New("unlimited excludes unit and burst")
	case l.Unlimited:
	case !rule.Unit.valid():
		return fmt.Errorf("the unit is %q, but must be second, minute, hour, day, week, month or year", l.Unit)
	case l.Multiplier != nil && *l.Multiplier != 1:
		return fmt.Errorf("unit_multiplier is %d, but only 1 is supported", *l.Multiplier)
	case l.Requests == nil:
		return errors.New("requests_per_unit is missing; 0 rejects every request")
	case l.Burst == nil:
	case rule.Burst == 0 || rule.Limit == 0 || lengths[rule.Unit] == 0:
		return errors.New("burst and requests_per_unit must be at least 1 for a token bucket, and its unit at most a week")
	case rule.Burst/rule.Limit > int64(longestRefill/lengths[rule.Unit]):
		return fmt.Errorf("a burst of %d would take more than a year to refill", rule.Burst)
	}
	return nil
}

func (l *rateLimit) rule() Rule {
	r := Rule{Unit: Unit(strings.ToLower(l.Unit)), Shadow: l.shadow != ""}
	if l.Requests != nil {
		r.Limit = int64(*l.Requests)
	}
	if l.Burst != nil {
		r.Burst = int64(*l.Burst)
	}
	return r
}

// match returns the descriptor for an entry, or nil. It prefers the exact value, then the first pattern, and then any value.
func (all descriptors) match(key, value string) *descriptor {
	var byPattern, byKey *descriptor
	for _, d := range all {
		switch {
		case d.Key != key:
		case d.Value == "":
			byKey = d
		case d.Value == value:
			return d
		case byPattern == nil && matches(d.Value, value):
			byPattern = d
		}
	}
	return cmp.Or(byPattern, byKey)
}

// matches reports whether a value fits a pattern. Unlike in path.Match, a * also matches slashes, and no other character is special.
func matches(pattern, value string) bool {
	part, pattern, more := strings.Cut(pattern, "*")
	if !more {
		return value == part
	}
	value, found := strings.CutPrefix(value, part)
	for found {
		part, pattern, more = strings.Cut(pattern, "*")
		if !more {
			return strings.HasSuffix(value, part)
		}
		_, value, found = strings.Cut(value, part)
	}
	return false
}
