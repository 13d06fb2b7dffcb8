package access

import (
	"fmt"
	"strings"
	"testing"
)

var good = `enforce: true
users:
  shop:
    secrets: ["` + one + `", "` + two + `"]
    until: 2027-12-31
    rights:
      - write counter page:*
      - read map price:*
  ops:
    certificate: ops.example
    rights: [operate]
  anonymous:
    rights: [metrics]
`

var one, two = Digest("one"), Digest("two")

func TestParse(t *testing.T) {
	t.Parallel()
	plain := strings.NewReplacer(one, "1", two, "2")
	for name, text := range map[string]string{
		"plain": good, "with a byte-order mark and the line ends of Windows": "\ufeff" + strings.ReplaceAll(good, "\n", "\r\n"),
	} {
		p, err := Parse([]byte(text))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if !p.Enforce || len(p.users) != 3 || p.bySecret(&p.users[0].secrets[1]) != p.users[0] || p.certificates["ops.example"] != p.users[1] || p.anonymous != p.users[2] {
			t.Errorf("%s: %+v of %s", name, p, plain.Replace(text))
		}
	}
}

// TestVersion checks that the version depends on a file's meaning, but not on its formatting.
func TestVersion(t *testing.T) {
	t.Parallel()
	file := "enforce: true\nusers:\n  shop:\n    secrets: [" + Digest("a") + "]\n    certificate: c\n    until: 2027-12-31\n    rights: [read map x]\n"
	version := func(old, changed string) string {
		p, err := Parse([]byte(strings.ReplaceAll(file, old, changed)))
		if err != nil {
			t.Fatal(err)
		}
		return p.Version
	}
	usual := version("", "")
	for _, ends := range []string{"\r\n", " # why\n", "\n\n"} {
		if version("\n", ends) != usual {
			t.Errorf("lines that end with %q make another version", ends)
		}
	}
	for old, changed := range map[string]string{"true": "false", "shop": "ops", Digest("a"): Digest("b"), ": c": ": d", "2027": "2028", "read": "write"} {
		if version(old, changed) == usual {
			t.Errorf("%s for %s makes the same version", changed, old)
		}
	}
}

func TestMistakesAreNamed(t *testing.T) {
	t.Parallel()
	user := func(lines string) string { return "users:\n  u:\n    certificate: c.example\n" + lines }
	rights := func(line string) string { return user("    rights:\n      - " + line + "\n") }
	for text, says := range map[string]string{
		"":                                     "the file is empty",
		"# nothing\n":                          "the file is empty",
		"enforce: true\n":                      "the file has no users",
		"users: {}\n":                          "the file has no users",
		"user: {}\n":                           `line 1: the file has no field "user"`,
		"enforce: maybe\n":                     "line 1: enforce must be true or false",
		"users: [a]\n":                         `line 1: users: want lines of the form "name: value"`,
		"users:\n\ta: 1\n":                     "invalid YAML: line 2:",
		"users:\n  a:\n\trights: []\n":         "line 3 is indented with a tab",
		"enforce:\u00a0true\nusers: {}\n":      "line 1 has U+00A0",
		good + "---\n" + good:                  "line 15: the file must contain only one YAML document",
		good + "enforce: true\n":               `line 14: "enforce" appears twice`,
		"a: \xff":                              "line 1: byte 0xff",
		user("    right: []\n"):                `line 4: user u has no field "right"`,
		user(""):                               "line 2: user u has no rights",
		user("    rights: []\n    until: 1\n"): "line 5: the field until must be a date",
		"users:\n  u:\n    rights: []\n":       "line 2: user u has neither secrets nor a certificate",
		"users:\n  anonymous:\n    certificate: a\n    rights: []\n":               "line 2: the user named anonymous stands for callers without credentials",
		"users:\n  a b:\n    rights: []\n":                                         "line 2: a user name must have",
		user("    secrets: [hunter2]\n    rights: []\n"):                           "line 4: a secret must be 'sha256:'",
		user("    secrets: [" + one + ", " + one + "]\n    rights: []\n"):          "line 4: user u already has this secret",
		user("    rights: []\n  v:\n    certificate: c.example\n    rights: []\n"): "line 6: user u already has this certificate",
		rights("write counter a: b"):                                               "line 5: rights: want a string; quote it if it contains a colon or a hash sign",
		rights("wirte counter a"):                                                  `line 5: "wirte counter a" must begin with`,
		rights("write conter a"):                                                   `line 5: "write conter a": unknown kind "conter"`,
		rights("write counter"):                                                    "a key is missing; write 'counter *' for all",
		rights("write counter*"):                                                   "a key is missing",
		rights("write counter  a"):                                                 "two spaces",
		rights("write counter a*b"):                                                "* is allowed only at the end",
		rights("write counter a**"):                                                "* is allowed only at the end",
		rights("write Order/*"):                                                    `no kind can be named "Order/"`,
		rights("write Order,Account *"):                                            `no kind can be named "Order,Account"`,
		rights("read map prices, write counter page:*"):                            "more than one right",
		rights("read map prices\n        - write Order a"):                         "more than one right",
		rights("read map prices;read *"):                                           "more than one right",
		rights("read map prices,"):                                                 "more than one right",
		user("    rights:\n      read map prices\n      operate\n"):                "more than one right",
		rights("write map user:${NAME}"):                                           "${NAME} was not expanded",
		rights("operate all"):                                                      "line 5: operate takes no kind or key",
	} {
		_, err := Parse([]byte(text))
		if err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v, want %q", text, err, says)
		}
	}
}

func TestKeysMayBeAnyText(t *testing.T) {
	t.Parallel()
	for _, right := range []string{"read map Doe, John", "read map how to write code", "read map metrics", "write bank.v1.Account a/b,c", "read bank.*", "read map {a}:*"} {
		if _, err := Parse([]byte("enforce: true\nusers: {anonymous: {rights: ['" + right + "']}}")); err != nil {
			t.Error(err)
		}
	}
}

// TestAliasesCannotExhaustMemory parses a small file in which many users share a long list.
func TestAliasesCannotExhaustMemory(t *testing.T) {
	t.Parallel()
	var file strings.Builder
	file.WriteString("users:\n  anonymous:\n    rights: &all [" + strings.Repeat("metrics,", 1000) + "]\n")
	for i := range 500 {
		fmt.Fprintf(&file, "  u%d: {certificate: c%[1]d, rights: *all}\n", i)
	}
	if _, err := Parse([]byte(file.String())); err == nil || !strings.Contains(err.Error(), "too many rights") {
		t.Errorf("got %v", err)
	}
}
