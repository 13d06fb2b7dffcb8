package machine

import (
	"strings"
	"testing"
)

func TestExecutablesWithoutBuildIDsDiffer(t *testing.T) {
	t.Parallel()
	for _, id := range []string{"", "redacted"} {
		head := id + strings.Repeat("\x00", headBytes)
		if hashExecutable(strings.NewReader(head+"1")) == hashExecutable(strings.NewReader(head+"2")) {
			t.Errorf("two programs with the build ID %q have the same hash", id)
		}
	}
}

func TestBuildIDSparesReadingTheExecutable(t *testing.T) {
	t.Parallel()
	const part = "0123456789abcdEFGH-_"
	file := strings.NewReader(part + strings.Repeat("/"+part, 3) + strings.Repeat("\x00", headBytes))
	if hash := hashExecutable(file); hash == "" || file.Len() == 0 {
		t.Errorf("got the hash %x with %d bytes unread, want a hash of only the start", hash, file.Len())
	}
}
