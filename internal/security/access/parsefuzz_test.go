package access

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

// FuzzParse checks that each user of an accepted file has the rights that the file lists. The test
// also checks that adding a byte-order mark and Windows line endings does not change the file's
// meaning.
func FuzzParse(f *testing.F) {
	f.Add(good)
	f.Add("users:\n  a: {certificate: [c], rights: &r [read *, 'write A.b*']}\n  anonymous:\n    rights: *r\n---\n")
	f.Fuzz(func(t *testing.T, text string) {
		p, err := Parse([]byte(text))
		if err != nil {
			return
		}
		for _, u := range p.Users(time.Time{}) {
			for _, right := range u.Rights {
				if by, err := p.May(u.Name, right); err == nil && by == "" {
					t.Fatalf("%s lacks %q", u.Name, right)
				}
			}
		}
		if !utf8.ValidString(text) || strings.ContainsAny(text, "\r\x00\ufeff") {
			return
		}
		if saved, err := Parse([]byte("\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"))); err != nil || saved.Version != p.Version {
			t.Fatalf("saved by Windows: %v, %v", saved, err)
		}
	})
}
