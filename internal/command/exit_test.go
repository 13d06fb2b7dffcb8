package command

import "testing"

func TestOutputOfAChildEndsWithoutASeparator(t *testing.T) {
	if got, want := oneLine("cloning\nno such repository\n"), "cloning; no such repository"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
