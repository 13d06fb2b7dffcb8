package web

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

var (
	noCredit = failure.Refusal("NO_CREDIT").Status(http.StatusPaymentRequired)
	noSuch   = failure.Refusal("NO_SUCH").Status(http.StatusNotFound)

	pay  = grains.Write[int, none]("Till", "Pay").Refuses(noCredit, noSuch, tooMany)
	peek = grains.Read[none, int]("Till", "Peek").Refuses(noSuch)
)

// tills refuse everything. The refusal of an amount above 0 has a detail, and a negative amount is a delay.
func tills() *grains.Kind {
	return grains.New("Till",
		grains.OnWrite(pay, func(_ *none, _ *grains.Turn, cents int) (none, error) {
			switch {
			case cents == 0:
				return none{}, noCredit
			case cents < 0:
				return none{}, noCredit.Refuse("wait").After(time.Duration(-cents) * time.Millisecond)
			}
			return none{}, noCredit.Refuse("top up").With("missing", fmt.Sprint(cents))
		}),
		grains.OnRead(peek, func(*none, *grains.View, none) (int, error) { return 0, noSuch }))
}

// tillSite serves tills under /api, and has the route /own, which passes on a till's refusal.
func tillSite(t *testing.T) http.Handler {
	t.Helper()
	w := grainstest.New(t, tills())
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", w.Web(pay.Allow(grains.Anyone), peek.Allow(grains.Anyone))))
	mux.Handle("/trusted/", http.StripPrefix("/trusted", w.Handler(tills())))
	mux.Handle("/own", quern.JSON(func(_ http.ResponseWriter, r *http.Request, cents int) (none, error) {
		return pay.Call(r.Context(), w, "a", cents)
	}))
	return quern.Batches(mux)
}

func TestARefusalHasItsStatus(t *testing.T) {
	t.Parallel()
	site := tillSite(t)
	const (
		head     = `{"reason":"REFUSED","refusal":"NO_CREDIT","outcome":"not_done","retry":false,"code":"failed_precondition",`
		bare     = head + `"message":"NO_CREDIT"}`
		detailed = head + `"message":"top up","details":[{"debug":{"metadata":{"missing":"5"}}}]}`
	)
	for request, want := range map[string]string{"0": bare, "5": detailed} {
		for _, path := range []string{"/api/Till/Pay?key=a", "/api/Till/Pay?key=a", "/own"} { // the second gets the stored result
			if got := post(t, site, "ann", path, request, "Idempotency-Key", request); got != "402 "+want {
				t.Errorf("%s with %s: got %s", path, request, got)
			}
		}
		got := post(t, site, "ann", "/api/Till/Pay", `[{"key":"a","request":`+request+`}]`, "Content-Type", batchType)
		if got != `200 {"call":0,"status":402,"body":`+want+"}\n" {
			t.Errorf("a batch with %s: got %s", request, got)
		}
	}
	got := post(t, site, "ann", "/api/quern.v1.GrainService/Watch", `{"kind":"Till","method":"Peek","key":"a","encoding":"ENCODING_JSON"}`)
	if !strings.HasPrefix(got, `404 {"reason":"REFUSED","refusal":"NO_SUCH"`) || strings.Contains(got, "details") {
		t.Errorf("a watch: got %s", got)
	}
}

func TestARefusalWithADelay(t *testing.T) {
	t.Parallel()
	site := tillSite(t)
	const body = `{"reason":"REFUSED","refusal":"NO_CREDIT","outcome":"not_done","retry":false,"code":"resource_exhausted","message":"wait"}`
	for request, seconds := range map[string]string{"-1": "1", "-2000": "2", "-2001": "3"} {
		for _, path := range []string{"/api/Till/Pay?key=a", "/own"} {
			r, got := httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, strings.NewReader(request)), httptest.NewRecorder()
			r.Header.Set("Content-Type", "application/json")
			site.ServeHTTP(got, r)
			if got.Code != http.StatusTooManyRequests || got.Header().Get("Retry-After") != seconds || got.Body.String() != body {
				t.Errorf("%s with %s: got %d, %v and %s", path, request, got.Code, got.Header(), got.Body)
			}
		}
	}
}

func TestWhichErrorsAreShort(t *testing.T) {
	t.Parallel()
	site := tillSite(t)
	for _, c := range []struct {
		path, body string
		headers    []string
		status     string
		short      bool
	}{
		{"/api/Till/Pay?key=a", `"text"`, nil, "400", true},
		{"/api/Till/Pay", "1", nil, "400", true},
		{"/api/Till/Other?key=a", "1", nil, "403", true},
		{"/api/nothing", "1", nil, "404", true},
		{"/api/views", "{}", nil, "400", true},
		{"/api/Till/Pay?key=a", "1", []string{"Content-Type", "text/plain"}, "415", true},
		{"/api/Till/Pay?key=a", "1", []string{"Cookie", "a=b", "Sec-Fetch-Site", "cross-site"}, "403", true},
		{"/api/Till/Pay", "[]", []string{"Content-Type", batchType}, "400", true},
		{"/own", `"text"`, nil, "400", true},
		{"/api/Till/Pay?key=a", "0", []string{"Connect-Protocol-Version", "1"}, "402", false},
		{"/api/Till/Other?key=a", "", []string{"Content-Type", "application/proto"}, "403", false},
		{"/trusted/Till/Pay?key=a", "0", nil, "402", false},
	} {
		got := post(t, site, "ann", c.path, c.body, c.headers...)
		if !strings.HasPrefix(got, c.status+` {"reason":`) || !json.Valid([]byte(got[4:])) || strings.Contains(got, "google.rpc.ErrorInfo") == c.short {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestTheWebDoesNotLearnWhyAHandlerFailed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(stream)
		node := openTenants(t, slog.New(slog.NewTextHandler(log, nil)), func(string) error { return errors.New("private text") })
		api := node.Web(roleOf.Allow(grains.Anyone))
		const watch = `{"kind":"Org","method":"RoleOf","key":"a","encoding":"ENCODING_JSON"}`
		own := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (string, error) {
			return roleOf.Call(r.Context(), node, "a", none{})
		})
		for way, got := range map[string]string{
			"a call":    post(t, api, "ann", "/Org/RoleOf?key=a", "{}"),
			"Connect":   post(t, api, "ann", "/Org/RoleOf?key=a", "{}", "Connect-Protocol-Version", "1"),
			"a batch":   post(t, quern.Batches(api), "ann", "/Org/RoleOf", `[{"key":"a","request":{}}]`, "Content-Type", batchType),
			"a watch":   post(t, api, "ann", "/quern.v1.GrainService/Watch", watch),
			"events":    serveStream(api, protocol{method: http.MethodGet, path: "/Org/RoleOf?key=a"}.request(t, "ann")).String(),
			"own route": post(t, own, "ann", "/", "{}"),
		} {
			if strings.Contains(got, "private") || strings.Count(got, `"retry":`) != 1 || !strings.Contains(got, "HANDLER_FAILED") {
				t.Errorf("%s: got %s", way, got)
			}
		}
		if !strings.Contains(log.String(), "private text") {
			t.Errorf("the log lacks the cause: %s", log)
		}
	})
}

func TestTheWebGetsNoAdviceForOperators(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		if err := node.SetReadOnly(t.Context(), true); err != nil {
			t.Fatal(err)
		}
		got := post(t, node.Web(add.Allow(grains.Anyone)), "ann", "/Board/Add?key=a", `{"By":1}`)
		if !strings.Contains(got, `"READ_ONLY"`) || strings.Contains(got, "quern cluster") {
			t.Errorf("got %s", got)
		}
	})
}

func TestOpenAPIHasTheStatusesOfRefusals(t *testing.T) {
	t.Parallel()
	type schema struct {
		Properties struct{ Refusal struct{ Enum []string } }
	}
	type response struct {
		Content map[string]struct{ Schema schema }
	}
	var document struct {
		Paths map[string]struct {
			Post struct{ Responses map[string]response }
		}
	}
	w := httptest.NewRecorder()
	tillSite(t).ServeHTTP(w, protocol{method: http.MethodGet, path: "/api/openapi.json"}.request(t, ""))
	if err := json.Unmarshal(w.Body.Bytes(), &document); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"/Till/Pay":  "200[] 400[TOO_MANY] 402[NO_CREDIT] 404[NO_SUCH] default[]",
		"/Till/Peek": "200[] 404[NO_SUCH] default[]",
	} {
		var got []string
		responses := document.Paths[path].Post.Responses
		for _, status := range slices.Sorted(maps.Keys(responses)) {
			got = append(got, fmt.Sprintf("%s%v", status, responses[status].Content["application/json"].Schema.Properties.Refusal.Enum))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", path, got, want)
		}
	}
}

func TestWebhooks(t *testing.T) {
	t.Parallel()
	verify := func(r *http.Request, body []byte) bool { return r.Header.Get("Signature") == fmt.Sprintf("%q", body) }
	hook := quern.Webhook(verify, func(_ http.ResponseWriter, _ *http.Request, in click) (int, error) {
		if in.By < 0 {
			return 0, noSuch
		}
		return in.By, nil
	})
	send := func(h http.Handler, body string) string {
		return post(t, h, "", "/", body, "Signature", fmt.Sprintf("%q", body), "Content-Type", "text/plain", "Cookie", "a=b", "Sec-Fetch-Site", "cross-site")
	}
	for body, want := range map[string]string{
		" {\"by\": 2, \"more\": [null]}\n": "200 2",
		`{"By":null}`:                      `400 {"reason":"INVALID_FIELD"`,
		`{"By":-1}`:                        `404 {"reason":"REFUSED"`,
		`{"By":1} {}`:                      `400 {"reason":"INVALID_FIELD"`,
		"":                                 `400 {"reason":"INVALID_FIELD"`,
	} {
		if got := send(hook, body); !strings.HasPrefix(got, want) {
			t.Errorf("%q: got %s, want %s", body, got, want)
		}
		if got := post(t, hook, "", "/", body); !strings.HasPrefix(got, `403 {"reason":"DENIED"`) {
			t.Errorf("%q without a signature: got %s", body, got)
		}
	}
	if got := post(t, hook, "", "/", strings.Repeat(" ", 1<<20+1)); !strings.HasPrefix(got, `400 {"reason":"LIMIT"`) {
		t.Errorf("a large body: got %s", got)
	}
	get := httptest.NewRecorder()
	hook.ServeHTTP(get, protocol{method: http.MethodGet, path: "/"}.request(t, ""))
	if !strings.Contains(get.Body.String(), "must be a POST") {
		t.Errorf("a GET: got %s", get.Body)
	}

	echo := func(_ http.ResponseWriter, _ *http.Request, body []byte) (string, error) { return string(body), nil }
	if got := send(quern.Webhook(verify, echo), "a=1"); got != `200 "a=1"` {
		t.Errorf("a form: got %s", got)
	}
	defer func() {
		if recover() == nil {
			t.Error("a webhook was created without a check of its signature")
		}
	}()
	quern.Webhook(nil, echo)
}
