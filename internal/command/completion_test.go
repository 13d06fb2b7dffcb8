package command

import (
	"strings"
	"testing"
)

// TestCompletionRequests sends the requests that the completion scripts send. The last word of each
// reply tells the shell what else to complete: 0 means files, 4 nothing, and 16 directories.
func TestCompletionRequests(t *testing.T) {
	for line, want := range map[string]string{
		"co":                             "completion counter :4",
		"he":                             "help :4",
		"bench ":                         "compare cores run :4",
		"bench run --json --cl":          "--client-cert --client-key --clients :4",
		"bench run --workload map-":      "map-get map-put :4",
		"bench run --dist=z":             "zipf :4",
		"bench run --out ":               ":16",
		"bench run --token-file ":        ":0",
		"bench compare a ":               ":0",
		"bench compare a b ":             ":4",
		"counter add ":                   ":4",
		"counter add k -5 --sat":         "--saturate :4",
		"help back":                      "background backup :4",
		"completion ":                    "bash zsh fish :4",
		"serve --log-level w":            "warn :4",
		"serve --store memory --config ": ":0",
	} {
		got := newFake().try(t, append([]string{"__complete"}, strings.Split(line, " ")...)...)
		var words []string
		for candidate := range strings.Lines(got.stdout) {
			words = append(words, strings.Fields(candidate)[0])
		}
		if strings.Join(words, " ") != want || got.code != 0 {
			t.Errorf("%q: want %q, got %v", line, want, got)
		}
	}
}
