package crashes

import "testing"

func TestStoredTextsDoNotChange(t *testing.T) {
	t.Parallel()
	for got, want := range map[string]string{
		ParkedText:   "CRASHES_NODE: ",
		evidenceText: " has ended a process with ",
		releasedText: "its handler has crashed nodes, and an operator has retried it",
		delayedText:  "so its next try is delayed",
	} {
		if got != want {
			t.Errorf("got %q, but earlier releases write and read %q", got, want)
		}
	}
}
