package keyspace_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/quern-io/quern/keyspace"
)

// TestCheckSeesEveryByte checks that a key is accepted if and only if it is valid UTF-8, for every
// key length and every position of an unusual byte.
func TestCheckSeesEveryByte(t *testing.T) {
	t.Parallel()
	for n := 1; n <= 40; n++ {
		for at := range n {
			for _, odd := range []string{"a", "\x80", "\xff", "é", "\x7f", "\x00"} {
				key := strings.Repeat("k", at) + odd + strings.Repeat("k", n-at-1)
				if taken := keyspace.Check(key) == nil; taken != utf8.ValidString(key) {
					t.Fatalf("Check(%q): taken %v", key, taken)
				}
			}
		}
	}
}

func TestTagSeesEveryBrace(t *testing.T) {
	t.Parallel()
	for n := range 40 {
		for at := range n + 1 {
			key := strings.Repeat("k", at) + "{t}" + strings.Repeat("k", n-at)
			if got := keyspace.Tag(key); got != "t" {
				t.Fatalf("Tag(%q) = %q", key, got)
			}
		}
	}
}
