package postgres

import (
	"maps"
	"slices"
	"testing"
)

// TestLeftFrom checks from which server a cut reads a shard that has no row on any server. Some of the cases
// arise only if a server has lost commits.
func TestLeftFrom(t *testing.T) {
	t.Parallel()
	copyOf := func(generation int64, home string) homeRow {
		return homeRow{Generation: generation, Home: home, Copy: true}
	}
	for name, test := range map[string]struct {
		homes map[string]homeRow
		want  string // empty if the cut must fail
	}{
		"between homes": {map[string]homeRow{"a": copyOf(2, "b"), "b": copyOf(1, "a")}, "a"},
		"older unfinished move": {map[string]homeRow{
			"a": copyOf(2, "b"), "b": copyOf(1, "a"), "c": copyOf(6, "d"), "d": copyOf(5, "c"),
		}, "c"},
		"newer home is down": {homes: map[string]homeRow{"a": copyOf(2, "b"), "b": copyOf(1, "a"), "c": copyOf(5, "d")}},
		"next home is down":  {homes: map[string]homeRow{"a": copyOf(2, "b")}},
		"already arrived":    {homes: map[string]homeRow{"a": copyOf(2, "b"), "b": {Generation: 2, Home: "b"}}},
		"records discarded":  {homes: map[string]homeRow{"a": {Generation: 2, Home: "b"}, "b": copyOf(1, "a")}},
	} {
		var c cut
		for _, server := range slices.Sorted(maps.Keys(test.homes)) {
			c = append(c, &snapshot{name: server, homes: []homeRow{test.homes[server]}})
		}
		var got string
		if source := c.leftFrom(0); source != nil {
			got = source.name
		}
		if got != test.want {
			t.Errorf("%s: the shard is read from %q, want %q", name, got, test.want)
		}
	}
}
