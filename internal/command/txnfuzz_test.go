package command

import (
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// FuzzTransaction checks that any input is either rejected or yields a request that can be sent.
// It also checks that the input does not affect how later lines are parsed.
func FuzzTransaction(f *testing.F) {
	for _, text := range []string{
		order, "if map a absent\r\nif lock l 5\r\n", `map put $'a\x1b\'' "b\"" --ttl 1d`, "counter cas -- -1 2 3", "counter add a --ttl 1h --guard l:1 --min -5",
	} {
		f.Add(text)
	}
	a, ctx := newTxnApp(), f.Context()
	read := func(text string) (*quernv1.TransactionServiceCommitRequest, error) {
		lines, err := splitLines([]byte(text))
		if err != nil {
			return nil, err
		}
		q, _, err := compose(ctx, a, lines)
		return q, err
	}
	const plain = "counter add a\nmap put b c"
	want, err := read(plain)
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) {
			return // such a file is rejected before it is parsed
		}
		if q, err := read(text); err == nil {
			q.Key = keyOf(q)
			if _, err := proto.Marshal(q); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := read(plain); err != nil || !proto.Equal(got, want) {
			t.Fatalf("afterwards %q is %v, %v", plain, got, err)
		}
	})
}

// FuzzQuoted checks that the output of quoted is harmless on a terminal, and that a transaction
// parses that output back into the original text.
func FuzzQuoted(f *testing.F) {
	for _, text := range []string{"\x1b[2J", "it's\n\\", "\xff\x00\u202e", "$'a'", "\ufffd\u00a0"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		shown := printable(text)
		if escapeControls(shown) != shown || strings.ContainsAny(shown, "\n\t") {
			t.Fatalf("%q is shown as %q", text, shown)
		}
		if words, err := split("get " + shown); shown != text && (err != nil || !slices.Equal(words, []string{"get", text})) {
			t.Fatalf("%s is read as %q, %v", shown, words, err)
		}
	})
}
