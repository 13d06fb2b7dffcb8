package web

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

type (
	none  = struct{}
	board struct{ Clicks int }
	click struct{ By int }
)

const tooMany = failure.Refusal("TOO_MANY")

var (
	add    = grains.Write[click, int]("Board", "Add").Refuses(tooMany)
	wipe   = grains.Write[none, none]("Board", "Wipe")
	total  = grains.Read[none, int]("Board", "Total")
	secret = grains.Read[none, int]("Board", "Secret")
	clicks = grains.NewFeed[int]("Board", "clicks").Public()
	audits = grains.NewFeed[int]("Board", "audits").Public()
)

func boards() *grains.Kind {
	read := func(b *board, _ *grains.View, _ none) (int, error) { return b.Clicks, nil }
	return grains.New("Board",
		grains.OnWrite(add, func(b *board, t *grains.Turn, in click) (int, error) {
			b.Clicks += in.By
			if b.Clicks > 100 {
				return 0, tooMany
			}
			clicks.Append(t, b.Clicks)
			return b.Clicks, nil
		}),
		grains.OnWrite(wipe, func(b *board, _ *grains.Turn, _ none) (none, error) {
			b.Clicks = 0
			return none{}, nil
		}),
		grains.OnRead(total, read), grains.OnRead(secret, read)).Keeps(clicks, audits).StoredAs("Tally")
}

// site is a closed handler whose login believes the header User.
type site struct {
	*httptest.Server

	t *testing.T
}

func newSite(t *testing.T) site {
	t.Helper()
	api := grainstest.New(t, boards()).Web(total.Allow(grains.Owner), clicks.Allow(grains.LoggedIn),
		add.Allow(func(user, key string, in click) bool { return user == key && 1000/in.By > 0 }))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), r.Header.Get("User"))))
	}))
	t.Cleanup(server.Close)
	return site{server, t}
}

// emptyPost stands for the body of a POST that has none.
const emptyPost = "(empty)"

// send makes a GET if the body is empty. The headers are pairs of a name and a value.
func (s site) send(path, body string, headers ...string) *http.Response {
	s.t.Helper()
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.URL+path, strings.NewReader(strings.TrimPrefix(body, emptyPost)))
	if err != nil {
		s.t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		if pair[0] != "Idempotency-Key" || pair[1] != "" { // an empty key stands for none
			r.Header.Set(pair[0], pair[1])
		}
	}
	response, err := s.Client().Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = response.Body.Close() })
	return response
}

// answer returns the status and the body of a response.
func (s site) answer(path, body string, headers ...string) string {
	s.t.Helper()
	response := s.send(path, body, headers...)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return fmt.Sprint(response.StatusCode, " ", string(text))
}

func TestRulesSeeTheUserTheKeyAndTheRequest(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, step := range []struct{ user, path, body, want string }{
		{"ann", "/Board/Add?key=ann", `{"By":1}`, "200 1"},
		{"ann", "/Tally/Add?key=ann", `{"By":2.0}`, "200 3"},
		{"", "/Board/Add?key=ann", `{"By":1}`, `401 {"reason":"UNAUTHENTICATED","outcome":"not_done","retry":false,`},
		{"bob", "/Tally/Add?key=ann", `{"By":1}`, `403 {"reason":"DENIED"`},
		{"ann", "/Board/Add?key=ann", `{"By":-1}`, `403 {"reason":"DENIED"`},
		{"ann", "/Board/Add?key=ann", `{"By":1,"by":-1}`, `40`}, // the rule and the handler must not read different numbers
		{"ann", "/Board/Add?key=ann", `{"By":0}`, `409 {"reason":"HANDLER_FAILED"`},
		{"ann", "/Board/Add?key=ann", `{"By":"one"}`, `400 {"reason":"INVALID_FIELD"`},
		{"ann", "/Board/Add?key=ann", `{"By":99}`, `400 {"reason":"REFUSED","refusal":"TOO_MANY","outcome":"not_done","retry":false,"code":"failed_precondition"`},
		{"bob", "/Board/Total?key=ann", "", `403 {"reason":"DENIED"`},
		{"", "/Board/clicks?key=ann", "", `401 {"reason":"UNAUTHENTICATED"`},
		{"ann", "/Board/Total?key=ann", "{}", "200 3"},
	} {
		if got := s.answer(step.path, step.body, "User", step.user); !strings.HasPrefix(got, step.want) {
			t.Errorf("%+v: got %s", step, got)
		}
	}
}

// TestEverythingElseLooksTheSame checks that a name without a route cannot be told from an unknown name.
func TestEverythingElseLooksTheSame(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ways := map[string]func(kind, name string) string{
		"call": func(kind, name string) string { return s.answer("/"+kind+"/"+name+"?key=ann", "{}", "User", "ann") },
		"get":  func(kind, name string) string { return s.answer("/"+kind+"/"+name+"?key=ann", "", "User", "ann") },
		"events": func(kind, name string) string {
			return s.answer("/"+kind+"/"+name+"?key=ann", "", "User", "ann", "Accept", "text/event-stream")
		},
		"view": func(kind, name string) string {
			return s.answer("/views", `{"views":[{"path":"/`+kind+"/"+name+`?key=ann"}]}`, "User", "ann")
		},
		"watch": func(kind, name string) string {
			return s.answer("/quern.v1.GrainService/Watch", `{"key":"ann","kind":"`+kind+`","method":"`+name+`"}`, "User", "ann")
		},
		"follow": func(kind, name string) string {
			return s.answer("/quern.v1.GrainService/Follow", `{"key":"ann","kind":"`+kind+`","feed":"`+name+`"}`, "User", "ann")
		},
	}
	for way, ask := range ways {
		want := ask("Nothing", "Nothing")
		if !strings.Contains(want, "DENIED") && way != "get" {
			t.Errorf("%s: an unknown name got %s", way, want)
		}
		for _, name := range []string{"Wipe", "Secret", "audits", "Nothing", "$state", "$follow", "$edit"} {
			if got := ask("Board", name); got != want {
				t.Errorf("%s of %s: got %s, want %s", way, name, got, want)
			}
		}
	}
	var document struct{ Paths map[string]json.RawMessage }
	if err := json.Unmarshal([]byte(strings.TrimPrefix(s.answer("/openapi.json", ""), "200 ")), &document); err != nil {
		t.Fatal(err)
	}
	if got := slices.Sorted(maps.Keys(document.Paths)); !slices.Equal(got, []string{"/Board/Add", "/Board/Total", "/Board/clicks"}) {
		t.Errorf("OpenAPI has %v", got)
	}
	if !strings.Contains(string(document.Paths["/Board/Add"]), `"TOO_MANY"`) {
		t.Error("OpenAPI lacks the refusal")
	}
}

func TestAReadDoesNotKeepItsIdempotencyKey(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	call := func(method, body string) string {
		return s.answer("/Board/"+method+"?key=ann", body, "User", "ann", "Idempotency-Key", "one")
	}
	got := []string{call("Total", "{}"), call("Add", `{"By":1}`), call("Add", `{"By":1}`), call("Total", "{}")}
	if !slices.Equal(got, []string{"200 0", "200 1", "200 1", "200 1"}) {
		t.Errorf("got %q", got)
	}
}

func TestOtherOriginsCannotUseTheCookie(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for want, requests := range map[string][][]string{
		"403": {
			{"Cookie", "a=b", "Sec-Fetch-Site", "cross-site"},
			{"Cookie", "a=b", "Sec-Fetch-Site", "same-site"},
			{"Cookie", "a=b", "Origin", "https://other.example"},
			{"Authorization", "Basic YTpi", "Origin", "https://other.example"},
		},
		"200": {{"Cookie", "a=b", "Sec-Fetch-Site", "same-origin"}, {"Cookie", "a=b", "Origin", s.URL}, {"Authorization", "Bearer x", "Origin", "https://other.example"}},
	} {
		for _, headers := range requests {
			if got := s.answer("/Board/Add?key=ann", `{"By":1}`, append(headers, "User", "ann")...); !strings.HasPrefix(got, want) {
				t.Errorf("%v: got %s, want %s", headers, got, want)
			}
		}
	}
}

// views opens n views of a user's board, and returns a function that reads the next event.
func (s site) views(user string, n int, view string) func() string {
	s.t.Helper()
	lines := bufio.NewScanner(s.send("/views", `{"views":[`+strings.Repeat(view+",", n-1)+view+`]}`, "User", user).Body) //nolint:bodyclose // send closes it
	return func() string {
		for lines.Scan() && lines.Text() == "" {
		}
		return lines.Text()
	}
}

func TestAViewResumesFromItsCursor(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for range 2 {
		s.answer("/Board/Add?key=ann", `{"By":5}`, "User", "ann")
	}
	var first struct{ Cursor string }
	if err := json.Unmarshal([]byte(strings.TrimPrefix(s.views("ann", 1, `{"path":"/Board/clicks?key=ann"}`)(), "data: ")), &first); err != nil {
		t.Fatal(err)
	}
	if got := s.views("ann", 1, `{"path":"/Board/clicks?key=ann&after=0","cursor":"`+first.Cursor+`"}`)(); !strings.Contains(got, `"Value":10}`) {
		t.Errorf("after %s: got %s", first.Cursor, got)
	}
	for _, wrong := range []string{`{"path":"Board"}`, `{"path":"/Board/clicks"}`, `{"path":"/Board/clicks?key=ann","cursor":"x"}`, `{"pth":""}`} {
		if got := s.views("ann", 1, wrong)(); !strings.Contains(got, `"reason":"INVALID_`) {
			t.Errorf("%s: got %s", wrong, got)
		}
	}
}

func TestAGreedyClientAffectsNobodyElse(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const view = `{"path":"/Board/Total?key=ann"}`
	if got := s.views("ann", 257, view)(); !strings.Contains(got, "too many views: 257, limit 256") {
		t.Errorf("got %s", got)
	}
	for range 4 {
		next := s.views("ann", 256, view)
		for range 256 {
			if got := next(); !strings.Contains(got, `"reply":0`) {
				t.Fatalf("within the limit: got %s", got)
			}
		}
	}
	if got := s.views("ann", 1, view)(); !strings.Contains(got, "TOO_MANY_FOLLOWERS") {
		t.Errorf("beyond the limit: got %s", got)
	}
	if got := s.views("bob", 1, `{"path":"/Board/Total?key=bob"}`)(); !strings.Contains(got, `"reply":0`) {
		t.Errorf("another user got %s", got)
	}
}

func TestInterceptorsNameTheUserForTheRules(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, boards()).Intercepted(func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
		return next(grains.WithUser(ctx, "ann"))
	})
	s := site{httptest.NewServer(w.Web(total.Allow(grains.Owner))), t}
	defer s.Close()
	if got := s.answer("/Board/Total?key=ann", "{}"); got != "200 0" {
		t.Errorf("got %s", got)
	}
}

func TestInvalidRoutes(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, boards())
	for want, routes := range map[string][]grains.Route{
		"its rule is nil":               {total.Allow(nil)},
		"already has a route":           {total.Allow(grains.Owner), total.Allow(grains.Anyone)},
		"does not serve the kind Other": {grains.Read[none, int]("Other", "Total").Allow(grains.Anyone)},
		"no handler for Sum":            {grains.Read[none, int]("Board", "Sum").Allow(grains.Anyone)},
		"no public feed log":            {grains.NewFeed[int]("Board", "log").Allow(grains.Anyone)},
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, want) || !strings.Contains(got, "web_test.go:") {
					t.Errorf("got %s, want %s", got, want)
				}
			}()
			w.Web(routes...)
		}()
	}
}
