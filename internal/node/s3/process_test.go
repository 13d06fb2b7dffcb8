//go:build system

package s3

import (
	"strings"
	"testing"
	"time"
)

// TestProcessKeys checks that a profile's program takes precedence over the key in the same file.
func TestProcessKeys(t *testing.T) {
	const plain = "[default]\naws_access_key_id = A\naws_secret_access_key = hush\n"
	for name, c := range map[string]struct{ config, want string }{
		"program before config": {plain + program, "<P>"},
		"program on two lines":  {plain + strings.Replace(program, "echo", "echo\n", 1), "on one line"},
		"failing program":       {plain + "credential_process = sh -c 'echo hush >&2; exit 3'", "exit status 3"},
		"program without JSON":  {plain + "credential_process = echo hush", "did not print"},
	} {
		setEnv(t)
		setFiles(t, "", c.config)
		if got := signerOf(t, 1); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestProcessRunsAgainAtExpiry(t *testing.T) {
	for lasts, want := range map[time.Duration]string{time.Hour: "<x>", 0: "<xxx>"} {
		setEnv(t, "KEY_FORMAT", `{"Version":1,"AccessKeyId":"%s","SecretAccessKey":"hush","Expiration":"`+time.Now().Add(lasts).Format(time.RFC3339)+`"}`)
		setFiles(t, "", "[default]\n"+`credential_process = sh -c 'printf x >>~/runs; printf "$KEY_FORMAT" $(cat ~/runs)'`)
		if got := signerOf(t, 3); got != want {
			t.Errorf("a key for %v: got %s, want %s", lasts, got, want)
		}
	}
}
