package plan_test

import (
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/values/plan"
)

// TestOrdinary puts each pair of bytes at each place of a word, and of the rest after the last word.
func TestOrdinary(t *testing.T) {
	t.Parallel()
	special := func(c byte) bool { return c < ' ' || c >= utf8.RuneSelf || c == '"' || c == '\\' }
	for at := range 11 {
		for pair := range 1 << 16 {
			text := []byte(strings.Repeat("a", 12))
			text[at], text[at+1] = byte(pair), byte(pair>>8)
			want := slices.IndexFunc(text, special)
			if want < 0 {
				want = len(text)
			}
			if got := plan.Ordinary(string(text)); got != want {
				t.Fatalf("Ordinary(%q) = %d, want %d", text, got, want)
			}
		}
	}
}
