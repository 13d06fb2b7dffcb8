package placeholder_test

import (
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/text/placeholder"
)

func TestCheck(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"${VOLUME}/a": "${VOLUME}", "/srv/${a:-b}": "${a:-b}", "$(POD_NAME)": "$(POD_NAME)", "$volume/b": "$volume", "data-$i": "$i", "data$HOSTNAME": "$HOSTNAME",
		`%APPDATA%\q`: "%APPDATA%", "{{ .Values.data }}": "{{ .Values.data }}", "<%= dir %>": "<%", "<no value>/a": "<no value>", "`pwd`/a": "`pwd`",
		"%S/quern": "%S/", "<DATA_DIR>": "<DATA_DIR>", "/srv/@DATA@": "@DATA@", "__DATA_DIR__": "__DATA_DIR__", "#{data}": "#{", "__pycache__": "",
		"./quern-data": "", "/mnt/c$/data": "", "price$usd": "", "$5": "", "{user}:cart": "", "a%C3%A4%20b": "", "100%": "",
	} {
		if err := placeholder.Check(text); (err == nil) != (want == "") || (err != nil && !strings.HasPrefix(err.Error(), want+" was")) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
	if err := placeholder.Check(`"/volume"`); err == nil {
		t.Error("a path in quotes is accepted")
	}
}
