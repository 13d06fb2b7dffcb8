package secret_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/quern-io/quern/internal/text/secret"
)

func TestHide(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`quern: --store "postgre://u:s3cret@h/d": is none`: `quern: --store "postgre://u:xxxxx@h/d": is none`,
		"postgres://u:a/b@c:d@h,i/d?x=1":                   "postgres://u:xxxxx@h,i/d?x=1",
		"postgres://u@h/d?password=s3cret&sslpassword=b":   "postgres://u@h/d?password=xxxxx&sslpassword=xxxxx",
		`host=h password='s3 \'cret' user=u`:               "host=h password=xxxxx user=u",
		"host=h password = s3cret":                         "host=h password = xxxxx",
		"u:s3cret@h:5432 or u:s3cret@h/d":                  "u:xxxxx@h:5432 or u:xxxxx@h/d",
		"Server=h;Pwd=s3cret":                              "Server=h;Pwd=xxxxx",
		"the key user:ann@example.com":                     "the key user:ann@example.com",
		"http://u:s3cret@127.0.0.1:8500/v1":                "http://u:xxxxx@127.0.0.1:8500/v1",
		"s3://KEYID:a/b+c@bucket/x":                        "s3://xxxxx@bucket/x",
		"http://127.0.0.1:8500/v1/kv/a@b":                  "http://127.0.0.1:8500/v1/kv/a@b",
		"postgres://u@h:5432/d and mail@host":              "postgres://u@h:5432/d and mail@host",
	} {
		var out bytes.Buffer
		n, err := fmt.Fprint(secret.Writer(&out), text)
		if out.String() != want || n != len(text) || err != nil {
			t.Errorf("%s becomes %s, %d, %v, want %s", text, &out, n, err, want)
		}
	}
}
