package seeds

import (
	"slices"
	"testing"
)

func TestVariable(t *testing.T) {
	for text, want := range map[string][]uint64{"17": {17}, "0": {0}, "4-6": {4, 5, 6}} {
		t.Setenv(Variable, text)
		if got := slices.Collect(Each(t, 100)); !slices.Equal(got, want) {
			t.Errorf("%q selects %v, want %v", text, got, want)
		}
	}
	for _, text := range []string{"x", "-1", "1-", "6-4"} {
		if _, _, err := parse(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
	t.Setenv(Variable, "")
	if got := slices.Collect(Each(t, 3)); len(got) != 3 {
		t.Errorf("got seeds %v, want three", got)
	}
}
