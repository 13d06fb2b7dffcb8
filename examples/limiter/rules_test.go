package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestEncodingsMeanTheSame(t *testing.T) {
	t.Parallel()
	text := string(must(os.ReadFile("limits.yaml")))
	crlf, wide := strings.ReplaceAll(text, "\n", "\r\n"), []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(crlf)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	want := must(parse([]byte(text)))
	for name, other := range map[string]string{"BOM": "\ufeff" + text, "CRLF": crlf, "both": "\ufeff" + crlf, "UTF-16": string(wide), "markers": "---\n" + text + "---\n"} {
		if got, err := parse([]byte(other)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v and %v", name, got, err)
		}
	}
}

func TestMistakesAreNamed(t *testing.T) {
	t.Parallel()
	with := func(options string) string { return "domain: d\ndescriptors:\n- {key: k, " + options + "}" }
	limit := func(options string) string { return with("rate_limit: {" + options + "}") }
	for text, want := range map[string]string{
		"":                                                   "domain is missing",
		"domain: a\ndomain: b":                               `line 2: mapping key "domain" already defined at line 1`,
		"domain: a\n---\ndomain: b":                          "second document",
		"domain: d\ndescriptors: [{}]":                       "d: a descriptor has no key",
		"domain: d\ndescriptors: [~]":                        "d: a descriptor has no key",
		with("value: v}\n- {key: k, value: v"):               "d/k=v: the descriptor occurs twice",
		with("shadow_mode: true"):                            "d/k: shadow_mode is not supported",
		with("detailed_metric: true"):                        "detailed_metric is not supported",
		with("value_to_metric: true"):                        "value_to_metric is not supported",
		with("ratelimit: {}"):                                "line 3: field ratelimit not found",
		with("value: a*b"):                                   "only at the end of a value",
		with("value: a, share_threshold: true"):              "share_threshold needs",
		with("descriptors: [{key: inner*}]"):                 "d/k/inner*: * is supported only",
		limit("unit: day"):                                   "requests_per_unit is missing",
		limit("unit: days"):                                  `the unit is "days"`,
		limit("unit: day, unit: hour"):                       `"unit" already defined`,
		limit("unit: day, unlimited: true"):                  "unlimited excludes",
		limit("name: a, replaces: [{name: a}]"):              "replaces must have the name of another limit",
		limit("requests_per_unit: 010"):                      `line 3: "010" is not a number`,
		limit("requests_per_unit: 1.000"):                    `"1.000" is not a number`,
		limit("requests_per_unit: -1"):                       `"-1" is not a number`,
		limit("requests_per_unit: 4294967296"):               `"4294967296" is not a number`,
		limit("unit: day, requests_per_unit: 0, burst: 1"):   "at least 1 for a token bucket",
		limit("unit: month, requests_per_unit: 1, burst: 1"): "at most a week",
		limit("unit: day, requests_per_unit: 1, burst: 400"): "more than a year",
	} {
		if _, err := parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestADirectoryHasEachDomainOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, step := range []struct {
		file, text string
		domains    int
		problem    string
	}{
		{"README", "some text", 0, "has no file"},
		{"a.yaml", "domain: a", 1, ""},
		{"b.yml", "domain: b", 2, ""},
		{"c.yaml", "domain: a", 0, `c.yaml: another file has the domain "a"`},
	} {
		if err := os.WriteFile(filepath.Join(dir, step.file), []byte(step.text), 0o600); err != nil {
			t.Fatal(err)
		}
		all, err := load(dir)
		if len(all) != step.domains || (err != nil) != (step.problem != "") || (err != nil && !strings.Contains(err.Error(), step.problem)) {
			t.Errorf("with %s: got %v and %v", step.file, all, err)
		}
	}
}
