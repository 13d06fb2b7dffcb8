package contents

import (
	"strconv"
	"testing"
)

func TestUploads(t *testing.T) {
	t.Parallel()
	var u uploads
	u.add("a", 0, []byte("12"), true)
	u.add("b", 0, []byte("xx"), true)
	u.add("a", 2, []byte("34"), true)
	u.add("a", 2, []byte("34"), true) // a retry
	if got := u.add("a", 4, []byte("5"), false); string(got) != "12345" || len(u.all) != 1 {
		t.Errorf("got %q, and %d uploads are kept", got, len(u.all))
	}
	for i := range maxUploads {
		u.add(strconv.Itoa(i), 0, []byte("x"), true)
	}
	if got := u.add("b", 2, []byte("x"), false); got != nil {
		t.Errorf("the oldest upload was kept: %q", got)
	}
}
