package feedpage

import (
	"bytes"
	"testing"
)

// FuzzParse checks that no input makes the decoders panic, and that whatever they accept survives
// encoding and decoding.
func FuzzParse(f *testing.F) {
	page := AppendEntry(AppendEntry(Begin(300), 1e12, []byte("first")), 0, nil)
	for n := range len(page) + 1 {
		f.Add(page[:n])
	}
	f.Add(Request{Feed: "lines", Start: Newest, Cursor: 1 << 63}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, ok := ParseRequest(b); ok {
			if again, ok := ParseRequest(r.Append(nil)); !ok || again != r {
				t.Errorf("the request %+v was decoded again as %+v", r, again)
			}
		}
		once, ok := recode(b)
		if bytes.Equal(b, page) && !bytes.Equal(once, page) {
			t.Errorf("the page %q was decoded as %q", page, once)
		}
		if twice, _ := recode(once); ok && !bytes.Equal(once, twice) {
			t.Errorf("the page %q was decoded again as %q", once, twice)
		}
	})
}

// recode decodes a page and encodes it again.
func recode(page []byte) ([]byte, bool) {
	var entries []byte
	var n uint64
	cursor, more, err := Parse(page, func(_ uint64, time int64, value []byte) { entries, n = AppendEntry(entries, time, value), n+1 })
	if page = append(Begin(cursor-n), entries...); more {
		SetMore(page)
	}
	return page, err == nil
}
