package cli

import (
	"io"
	"testing"

	"github.com/alecthomas/kong"
)

func TestCursorMayBeginWithAHyphen(t *testing.T) {
	var flags struct {
		After string `type:"cursor"`
	}
	parser := kong.Must(&flags, Options(io.Discard, io.Discard)...)
	for _, cursor := range []string{"PM8y", "-PM8y", "--M8y"} {
		for _, args := range [][]string{{"--after", cursor}, {"--after=" + cursor}} {
			if _, err := parser.Parse(args); err != nil || flags.After != cursor {
				t.Errorf("%q: got %q, %v", args, flags.After, err)
			}
		}
	}
	if _, err := parser.Parse([]string{"--after"}); err == nil {
		t.Error("a missing cursor was accepted")
	}
}
