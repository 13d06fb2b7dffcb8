package access

import (
	"math/rand/v2"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// TestCover compares patterns.cover with a linear search through all patterns.
func TestCover(t *testing.T) {
	t.Parallel()
	seed := seeds.One(t)
	draw := rand.New(rand.NewPCG(seed, 0))
	text := func(most int) string {
		b := make([]byte, draw.IntN(most+1))
		for i := range b {
			b[i] = "a b\xff"[draw.IntN(4)]
		}
		return string(b)
	}
	covered := 0
	for range 20_000 {
		all := make(patterns, draw.IntN(12))
		for i := range all {
			all[i] = pattern{text(5), draw.IntN(2) == 0}
		}
		kind, key := strings.ReplaceAll(text(2), " ", ""), text(3)
		want, many := false, draw.IntN(2) == 0
		for _, p := range all {
			line := kind + " " + key
			want = want || !many && line == p.text || p.prefix && strings.HasPrefix(line, p.text)
		}
		before := append(patterns(nil), all...)
		if got := compile(all).cover(kind, key, many); got != want {
			t.Fatalf("%q of %q under %+v, all of its beginning %t: %t", key, kind, before, many, got)
		}
		if got := compile(all).within(kind).cover("", key, many); got != want && kind != "" {
			t.Fatalf("%q under %+v of %q, all of its beginning %t: %t", key, before, kind, many, got)
		}
		if want {
			covered++
		}
	}
	if covered < 1000 {
		t.Errorf("only %d were covered", covered)
	}
}

// FuzzLine checks that the missing right, as quoted in an error, can be pasted into an access file
// unchanged.
func FuzzLine(f *testing.F) {
	for _, key := range []string{"nightly", "page:1", "a: b", "a #b", "a\nb", " a ", "ä", "'", "a:", strings.Repeat("long ", 100)} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if len(key) > 512 || strings.ToValidUTF8(key, "") != key {
			return // not a valid key
		}
		var back []string
		line := right{verb: write, kind: "lock", key: key}.String()
		if err := yaml.Unmarshal([]byte("- "+line+"\n"), &back); err != nil || len(back) != 1 || back[0] != "write lock "+key {
			t.Errorf("%q: %q, %v", line, back, err)
		}
	})
}
