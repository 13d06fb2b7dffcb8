package web

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

const batchType = "application/vnd.quern.batch+json"

// ownBoards returns a handler under /api for the board of the user whom the header User names.
func ownBoards(t *testing.T, interceptors ...grains.Interceptor) http.Handler {
	t.Helper()
	api := grainstest.New(t, boards()).Intercepted(interceptors...).Web(total.Allow(grains.Anyone), add.Allow(grains.Owner))
	return http.StripPrefix("/api", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), r.Header.Get("User"))))
	}))
}

func serveSite(t *testing.T, handler http.Handler) site {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(t.Output(), "", 0)
	server.Start()
	t.Cleanup(server.Close)
	return site{server, t}
}

// element is a call in a batch.
type element struct {
	Key            string          `json:"key"`
	IdempotencyKey string          `json:"idempotencyKey,omitempty"`
	Request        json.RawMessage `json:"request,omitempty"`
}

func addTo(key, idempotencyKey string, by int) element {
	return element{key, idempotencyKey, fmt.Appendf(nil, `{"By":%d}`, by)}
}

// line is the result of a call in a batch.
type line struct {
	Call, Status int
	Headers      map[string]string
	Body         json.RawMessage
	Text         string
}

// String returns the result in the form of site.answer.
func (l line) String() string { return fmt.Sprint(l.Status, " ", string(l.Body), l.Text) }

// results is the response to a batch.
type results struct {
	header http.Header
	lines  *json.Decoder
}

func (r results) next() (l line, err error) {
	err = r.lines.Decode(&l)
	return l, err
}

func (s site) sendBatch(path string, calls []element, headers ...string) results {
	s.t.Helper()
	body, err := json.Marshal(calls)
	if err != nil {
		s.t.Fatal(err)
	}
	response := s.send(path, string(body), append(headers, "Content-Type", batchType)...) //nolint:bodyclose // send closes it
	if response.StatusCode != http.StatusOK {
		s.t.Fatalf("the batch has the status %d", response.StatusCode)
	}
	return results{response.Header, json.NewDecoder(bufio.NewReader(response.Body))}
}

// batch returns the results of the calls, in their order.
func (s site) batch(path string, calls []element, headers ...string) []line {
	s.t.Helper()
	response, all := s.sendBatch(path, calls, headers...), make([]line, len(calls))
	for range calls {
		l, err := response.next()
		if err != nil {
			s.t.Fatal(err)
		}
		all[l.Call] = l
	}
	if l, err := response.next(); !errors.Is(err, io.EOF) {
		s.t.Fatalf("the results are followed by %v, %v", l, err)
	}
	return all
}

// details matches the encoded details of an error, whose order is random.
var details = regexp.MustCompile(`"value":"[^"]*"`)

// TestACallInABatchIsASingleCall compares the results of a batch with those of the same calls at another site.
func TestACallInABatchIsASingleCall(t *testing.T) {
	t.Parallel()
	var intercepted atomic.Int32
	count := func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
		intercepted.Add(1)
		return next(ctx)
	}
	together, alone := serveSite(t, quern.Batches(ownBoards(t, count))), serveSite(t, ownBoards(t, count))
	const user = "a&b c"
	calls := []element{
		addTo(user, "once", 1),
		addTo(user, "once", 1),
		addTo(user, "", 200),
		addTo("bob", "once", 1),
		addTo("", "", 1),
		addTo(user, strings.Repeat("x", 129), 1),
		{Key: user, Request: []byte(`{"Bye":1}`)},
		{Key: user, Request: []byte(`{"By":null}`)},
	}
	for _, path := range []string{"/api/Board/Add", "/api/Board/Wipe", "/api/Board/$state"} {
		got := together.batch(path, calls, "User", user)
		inBatch := intercepted.Swap(0)
		for i, c := range calls {
			want := alone.answer(path+"?key="+url.QueryEscape(c.Key), string(c.Request), "User", user, "Idempotency-Key", c.IdempotencyKey)
			if details.ReplaceAllString(got[i].String(), "") != details.ReplaceAllString(want, "") {
				t.Errorf("%s, call %d:\ngot  %v\nwant %s", path, i, got[i], want)
			}
		}
		if want := intercepted.Swap(0); inBatch != want {
			t.Errorf("%s: the interceptor has seen %d calls, want %d", path, inBatch, want)
		}
	}
	if got := together.answer("/api/Board/Add?key=a%26b+c", `{"By":1}`, "User", user, "Idempotency-Key", "once"); got != "200 1" {
		t.Errorf("a call that is repeated alone gets %s", got)
	}
	if got := together.batch("/api/Board/Total", []element{{Key: user}}); got[0].String() != "200 1" {
		t.Errorf("the total is %v", got)
	}
}

// limited is a middleware that admits a number of requests to add, but none for the key "vip".
func limited(next http.Handler, requests int32) http.Handler {
	var seen atomic.Int32
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Query().Get("key") == "vip":
			http.Error(w, "not for you", http.StatusForbidden)
		case r.URL.Path == "/api/Board/Add" && seen.Add(1) > requests:
			w.Header().Set("Retry-After", "3")
			http.Error(w, "slow down", http.StatusTooManyRequests)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func TestABatchBypassesNoMiddleware(t *testing.T) {
	t.Parallel()
	const hundred = `[{"key":"ann","request":{"By":50}},{"key":"ann","request":{"By":50}}]`
	closed := serveSite(t, limited(ownBoards(t), 1))
	got := closed.answer("/api/Board/Add", hundred, "User", "ann", "Content-Type", batchType)
	if !strings.HasPrefix(got, "415 ") || !strings.Contains(got, "quern.Batches") {
		t.Errorf("a site without Batches responds with %s", got)
	}

	open := serveSite(t, quern.Batches(limited(ownBoards(t), 3)))
	refused := 0
	for _, l := range open.batch("/api/Board/Add", slices.Repeat([]element{addTo("ann", "", 1)}, 10), "User", "ann") {
		if l.String() == "429 slow down\n" && l.Headers["Retry-After"] == "3" {
			refused++
		}
	}
	if sum := open.answer("/api/Board/Total?key=ann", "{}"); refused != 7 || sum != "200 3" {
		t.Errorf("%d calls were refused, and the total is %s", refused, sum)
	}
	if got := open.batch("/api/Board/Total", []element{{Key: "vip"}}); got[0].Status != http.StatusForbidden {
		t.Errorf("a guarded key gets %v", got)
	}
	// A proxy may have admitted the batch for the key that it has seen.
	for _, got := range [][]line{
		open.batch("/api/Board/Total?key=bob", []element{{Key: "ann"}}),
		open.batch("/api/Board/Total", []element{{Key: "ann"}}, "Quern-Key", "bob"),
	} {
		if !strings.Contains(got[0].String(), "INVALID_KEY") {
			t.Errorf("a batch that has a key of its own gets %v", got)
		}
	}

	for s, want := range map[site]bool{closed: false, open: true} {
		if got := strings.Contains(s.answer("/api/openapi.json", ""), batchType); got != want {
			t.Errorf("OpenAPI describes batches: %t, want %t", got, want)
		}
	}
}

func TestBatchesOfOtherOrigins(t *testing.T) {
	t.Parallel()
	const friend = "https://app.example.com"
	trusting, err := quern.TrustOrigins(ownBoards(t), friend)
	if err != nil {
		t.Fatal(err)
	}
	s := serveSite(t, quern.Batches(trusting))
	for origin, want := range map[string]struct{ result, allowed string }{
		friend:                  {"200 1", friend},
		"https://other.example": {`403 {"reason":"DENIED"`, ""},
	} {
		response := s.sendBatch("/api/Board/Add", []element{addTo("ann", "", 1)}, "User", "ann", "Cookie", "a=b", "Origin", origin)
		got, err := response.next()
		allowed := response.header.Get("Access-Control-Allow-Origin")
		if err != nil || !strings.HasPrefix(got.String(), want.result) || allowed != want.allowed {
			t.Errorf("%s: got %v, %v, with the allowed origin %q", origin, got, err, allowed)
		}
	}
	// A page can send this type without the approval of CORS.
	got := s.answer("/api/Board/Add", `[{"key":"ann"}]`, "User", "ann", "Content-Type", "text/plain; "+batchType)
	if !strings.HasPrefix(got, "415 ") {
		t.Errorf("plain text gets %s", got)
	}
}

func TestCookiesOfABatchStayInItsHeaders(t *testing.T) {
	t.Parallel()
	s := serveSite(t, quern.Batches(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Set-Cookie", "session=secret; HttpOnly")
	})))
	response := s.sendBatch("/Board/Add", []element{{Key: "a"}, {Key: "b"}})
	got, err := response.next()
	if cookies := response.header.Values("Set-Cookie"); err != nil || len(cookies) != 1 || got.Headers != nil {
		t.Errorf("the cookies are %q, and a result is %#v, %v", cookies, got, err)
	}
}

// TestASlowCallDelaysNoOther also checks that a call ends when the client of its batch has gone.
func TestASlowCallDelaysNoOther(t *testing.T) {
	t.Parallel()
	release, abandoned := make(chan struct{}), make(chan struct{})
	s := serveSite(t, quern.Batches(ownBoards(t, func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		switch call.Key {
		case "slow":
			<-release
		case "stuck":
			<-ctx.Done()
			close(abandoned)
		}
		return next(ctx)
	})))
	response := s.sendBatch("/api/Board/Total", []element{{Key: "slow"}, {Key: "stuck"}, {Key: "fast"}})
	if got, err := response.next(); err != nil || got.Call != 2 {
		t.Errorf("the first result is %#v, %v", got, err)
	}
	close(release)
	if got, err := response.next(); err != nil || got.Call != 0 {
		t.Errorf("the second result is %#v, %v", got, err)
	}
	s.CloseClientConnections()
	<-abandoned
}

func TestAPanicLosesOnlyItsOwnResult(t *testing.T) {
	t.Parallel()
	api := ownBoards(t)
	s := serveSite(t, quern.Batches(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("key") == "bomb" {
			panic("planted")
		}
		api.ServeHTTP(w, r)
	})))
	got := s.batch("/api/Board/Total", []element{{Key: "bomb"}, {Key: "ann"}})
	if !strings.Contains(got[0].String(), `"outcome":"unknown"`) || got[1].String() != "200 0" {
		t.Errorf("the results are %v", got)
	}
}

func TestInvalidBatches(t *testing.T) {
	t.Parallel()
	s := serveSite(t, quern.Batches(ownBoards(t)))
	const one = `{"key":"ann","request":{"By":1}}`
	for _, test := range []struct {
		body, want string
		headers    []string
	}{
		{body: one, want: "not an array"},
		{body: `[]`, want: "no calls"},
		{body: `[` + one, want: "a batch must be"},
		{body: `[` + one + `,]`, want: "call 1"},
		{body: `[` + one + `][]`, want: "more text"},
		{body: `[` + one + `,{"key":"ann","idempotency_key":"a"}]`, want: "unknown field"},
		{body: `[` + one + ",{\"key\":\"\xff\"}]", want: "UTF-8"},
		{body: `[` + strings.Repeat(one+",", 256) + one + `]`, want: "limit 256"},
		{body: `[{"key":"a","idempotencyKey":"","request":{}}]`, want: "idempotencyKey is empty"},
		{body: `[` + one + `]`, want: "own idempotencyKey", headers: []string{"Idempotency-Key", "a"}},
		{body: `[` + one, want: "decompress", headers: []string{"Content-Encoding", "gzip"}},
	} {
		got := s.answer("/api/Board/Add", test.body, append(test.headers, "User", "ann", "Content-Type", batchType)...)
		if !strings.HasPrefix(got, "400 ") || !strings.Contains(got, `"not_done"`) || !strings.Contains(got, test.want) {
			t.Errorf("%.80s: got %s, want %q", test.body, got, test.want)
		}
	}
	for _, l := range s.batch("/api/Board/Add", []element{addTo("ann", " a", 1), addTo("ann", "é", 1), addTo("ann", "a\nb", 1)}, "User", "ann") {
		if !strings.Contains(l.String(), "printable ASCII") {
			t.Errorf("the idempotency key of call %d gets %v", l.Call, l)
		}
	}
	if got := s.answer("/api/Board/Add", `[`+one+`]`, "User", "ann"); !strings.Contains(got, batchType) {
		t.Errorf("a batch that is sent as plain JSON gets %s", got)
	}
	if got := s.answer("/api/Board/Total", `[{"key":"\ud83d"}]`, "Content-Type", batchType); !strings.Contains(got, "INVALID_KEY") {
		t.Errorf("half of a character gets %s", got)
	}
	for _, l := range s.batch("/api/Board/Total", slices.Repeat([]element{{Key: "ann"}}, 256)) {
		if l.String() != "200 0" {
			t.Fatalf("the total is %v", l)
		}
	}
}
