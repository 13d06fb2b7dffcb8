package main

import (
	"maps"
	"strings"
	"testing"
)

// costing returns a build whose calls take the given instructions in successive rounds. The last count repeats.
func costing(counts ...int64) roundFunc {
	return func(load) (profile, error) {
		p := profile{"main.handle": counts[0] * roundCalls}
		if len(counts) > 1 {
			counts = counts[1:]
		}
		return p, nil
	}
}

func TestVerdict(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		release, current roundFunc
		fails            bool
	}{
		"at the limit":          {costing(1000), costing(1050), false},
		"above the limit":       {costing(1000), costing(1051), true},
		"cheap only while cold": {costing(1000), costing(1000, 1000, 1051), true},
		"disturbed at first":    {costing(1000), costing(2000, 2000, 2000, 2000, 2000, 2000, 2000, 1000), false},
		"a disturbed release":   {costing(2000, 2000, 2000, 1000, 2000), costing(1051), true},
	} {
		var out strings.Builder
		err := compare(&out, loads[:1], test.release, test.current)
		explained := strings.Contains(out.String(), "+51 main.handle")
		if (err != nil) != test.fails || explained != test.fails {
			t.Errorf("%s: got the error %v, and\n%s", name, err, &out)
		}
	}
}

func TestParseProfile(t *testing.T) {
	t.Parallel()
	const functions = "events: Ir\n\nfn=main.a\n0 5\ncfn=main.b[struct { N int }]\ncalls=2 0\n0 30\n0 1\n\nfn=main.b[struct { N int }]\n0 30\n\n"
	got, err := parseProfile(functions + "fn=runtime.typeAssert\n0 4\n\ntotals: 40\n")
	if want := (profile{"main.a": 6, "main.b[struct { N int }]": 30}); err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
	for _, dump := range []string{"totals: 0\n", functions, functions + "totals: 37\n"} {
		if _, err := parseProfile(dump); err == nil {
			t.Errorf("%q was accepted", dump)
		}
	}
}
