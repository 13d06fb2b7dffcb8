package paging

import (
	"strings"
	"testing"
)

func TestStampKeepsTheOrder(t *testing.T) {
	positions := []string{"a", "a\x00b", "a\x01", "a/1", "a\U0010FFFF", "b", "c\x00", "a longer key", "é"}
	for s, ahead := range map[Stamp]int{{Conditions: 7}: 1, {Conditions: 7, Backward: true}: -1} {
		for _, plain := range positions {
			stamped := string(s.append(nil, []byte(plain)))
			for _, other := range positions {
				if (strings.Compare(other, stamped) == ahead) != (strings.Compare(other, plain) == ahead) {
					t.Errorf("%+v moves %q past %q", s, plain, other)
				}
			}
			for _, position := range []string{plain, stamped} {
				if got, fits := s.Remove([]byte(position)); string(got) != plain || !fits {
					t.Errorf("%+v reads %q as %q, %t", s, position, got, fits)
				}
			}
		}
	}
}
