package quern_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
)

func TestJSON(t *testing.T) {
	t.Parallel()
	const noFunds = failure.Refusal("NO_FUNDS")
	problems := map[string]error{
		"bare":    noFunds,
		"refusal": fmt.Errorf("pay: %w", noFunds.Refuse("too little")),
		"moving":  failure.New(failure.Moving, "wait"),
		"plain":   errors.New("a secret"),
	}
	route := quern.JSON(func(_ http.ResponseWriter, _ *http.Request, in struct{ Text string }) (string, error) {
		return in.Text, problems[in.Text]
	})
	const jsonType = "application/json"
	for _, c := range []struct {
		contentType, body string
		status            int
		want              string
	}{
		{jsonType, `{"Text":"hello"}`, 200, `"hello"`},
		{jsonType + "; charset=utf-8", "\uFEFF{\"Text\":\"hello\"}\r\n", 200, `"hello"`},
		{jsonType, ``, 200, `""`},
		{jsonType, `{"Text":"bare"}`, 400, `"refusal":"NO_FUNDS","outcome":"not_done","retry":false`},
		{jsonType, `{"Text":"refusal"}`, 400, `"refusal":"NO_FUNDS"`},
		{jsonType, `{"Text":"moving"}`, 503, `"reason":"MOVING","outcome":"not_done","retry":true`},
		{jsonType, `{"Text":"plain"}`, 500, `"reason":"INTERNAL","outcome":"unknown","retry":false`},
		{jsonType, `{"Txt":"hello"}`, 400, `Txt`},
		{jsonType, `{}]`, 400, `more text`},
		{jsonType, `{"Text":"` + strings.Repeat("x", 1<<20) + `"}`, 400, `"reason":"LIMIT"`},
		{"text/plain", `{"Text":"hello"}`, 400, `Content-Type`},
	} {
		r, got := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader(c.body)), httptest.NewRecorder()
		r.Header.Set("Content-Type", c.contentType)
		route.ServeHTTP(got, r)
		if body := got.Body.String(); got.Code != c.status || !strings.Contains(body, c.want) || strings.Contains(body, "secret") {
			t.Errorf("%.40s: got %d %s, want %d with %s", c.body, got.Code, body, c.status, c.want)
		}
	}
}
