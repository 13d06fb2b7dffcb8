package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// This file reads the files of limits, which have the form that Envoy's own limiter reads, plus the option burst.

// A domain is the content of one file.
type domain struct {
	Name        string `yaml:"domain"`
	Descriptors descriptors
}

// descriptors are the alternatives for one entry of a request's descriptor.
type descriptors []*descriptor

type descriptor struct {
	// Without a Value, the descriptor matches every value. A Value that ends with * matches a prefix.
	Key, Value  string
	Limit       *rateLimit `yaml:"rate_limit"`
	Descriptors descriptors
	// Shared gives all values with the prefix one count.
	Shared bool `yaml:"share_threshold"`

	// These options are refused.
	Shadow         bool `yaml:"shadow_mode"`
	DetailedMetric bool `yaml:"detailed_metric"`
	ValueToMetric  bool `yaml:"value_to_metric"`
}

type rateLimit struct {
	Unit      string
	Requests  *count `yaml:"requests_per_unit"`
	Burst     *count
	Unlimited bool
	// If a request matches this limit, those with the names in Replaces do not apply to it.
	Name     string
	Replaces []limitName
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

// load reads a file, or the YAML files of a directory. It returns the descriptors of each domain.
func load(path string) (map[string]descriptors, error) {
	files := []string{path}
	if entries, err := os.ReadDir(path); err == nil {
		files = nil
		for _, e := range entries {
			if ext := filepath.Ext(e.Name()); (ext == ".yaml" || ext == ".yml") && !strings.HasPrefix(e.Name(), ".") {
				files = append(files, filepath.Join(path, e.Name()))
			}
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("the directory %s has no file whose name ends with .yaml or .yml", path)
	}
	all := make(map[string]descriptors)
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("reading the limits, which LIMITER_RULES names: %w", err)
		}
		d, err := parse(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		if _, taken := all[d.Name]; taken {
			return nil, fmt.Errorf("%s: another file has the domain %q too", file, d.Name)
		}
		all[d.Name] = d.Descriptors
	}
	return all, nil
}

func parse(text []byte) (d domain, err error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(&d); err != nil && !errors.Is(err, io.EOF) {
		return d, err
	}
	if d.Name == "" {
		return d, errors.New("the option domain is missing")
	}
	for {
		var rest any
		if err := decoder.Decode(&rest); errors.Is(err, io.EOF) {
			return d, d.Descriptors.check(d.Name)
		} else if err != nil || rest != nil {
			return d, errors.New("the file has a second document; give each domain its own file")
		}
	}
}

// check returns the first mistake in the descriptors below a path.
func (all descriptors) check(path string) error {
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
		if err := d.Descriptors.check(own); err != nil {
			return err
		}
	}
	return nil
}

func (d *descriptor) check() error {
	const noMetrics = "is not supported, because this limiter has no metrics for each descriptor"
	prefix, isPrefix := strings.CutSuffix(d.Value, "*")
	switch {
	case d.Shadow:
		return errors.New("shadow_mode " + noMetrics)
	case d.DetailedMetric:
		return errors.New("detailed_metric " + noMetrics)
	case d.ValueToMetric:
		return errors.New("value_to_metric " + noMetrics)
	case strings.Contains(d.Key+prefix, "*"):
		return errors.New("* is supported only at the end of a value")
	case d.Shared && !isPrefix:
		return errors.New("share_threshold needs a value that ends with *")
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
	case l.Unlimited && (l.Unit != "" || l.Requests != nil || l.Burst != nil):
		return errors.New("unlimited excludes unit, requests_per_unit and burst")
	case l.Unlimited:
	case !rule.Unit.valid():
		return fmt.Errorf("the unit is %q, but must be second, minute, hour, day, week, month or year", l.Unit)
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

const longestRefill = 366 * 24 * time.Hour

func (l *rateLimit) rule() Rule {
	r := Rule{Unit: Unit(strings.ToLower(l.Unit))}
	if l.Requests != nil {
		r.Limit = int64(*l.Requests)
	}
	if l.Burst != nil {
		r.Burst = int64(*l.Burst)
	}
	return r
}

// match returns the descriptor for an entry, or nil. It prefers the exact value, then the first prefix, and then any value.
func (all descriptors) match(key, value string) *descriptor {
	var byPrefix, byKey *descriptor
	for _, d := range all {
		switch prefix, isPrefix := strings.CutSuffix(d.Value, "*"); {
		case d.Key != key:
		case d.Value == "":
			byKey = d
		case d.Value == value:
			return d
		case isPrefix && byPrefix == nil && strings.HasPrefix(value, prefix):
			byPrefix = d
		}
	}
	return cmp.Or(byPrefix, byKey)
}
