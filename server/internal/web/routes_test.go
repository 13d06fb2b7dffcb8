package web

import (
	"testing"

	"github.com/quern-io/quern/failure"
)

func TestTheMessageOfABareRefusalHasItsName(t *testing.T) {
	t.Parallel()
	for message, want := range map[string]string{
		"":                       "NO_FUNDS",
		"operations[1]":          "operations[1]: NO_FUNDS",
		"operations[1]: too low": "operations[1]: too low",
	} {
		if got := messageOf(failure.Refusal("NO_FUNDS").Refuse("%s", message)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
