package web

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// receipt shows all that a handler has seen.
type receipt struct {
	Sum             int
	Key, User, Meta string
	Cause           string `conceal:"always"`
}

var (
	fill       = grains.Write[click, receipt]("Jar", "Fill")
	fillSlowly = grains.Write[click, int]("Jar", "FillSlowly")
	fillInside = grains.Write[click, receipt]("Jar", "FillInside")
	weigh      = grains.Read[click, int]("Jar", "Weigh")
)

func jars() *grains.Kind {
	onFill := func(sum *int, t *grains.Turn, in click) (receipt, error) {
		*sum += in.By
		switch in.By {
		case -1:
			return receipt{}, noCredit.Refuse("the sum would be %d", *sum)
		case -2:
			return receipt{}, errors.New("planted")
		case -3:
			panic("planted")
		}
		return receipt{*sum, t.Key(), t.Caller().User, t.Meta("note"), "private"}, nil
	}
	return grains.New("Jar", grains.OnWrite(fill, onFill), grains.OnWrite(fillInside, onFill).Internal(),
		grains.OnWrite(fillSlowly, func(sum *int, _ *grains.SlowTurn, in click) (int, error) {
			*sum += in.By
			return *sum, nil
		}),
		grains.OnRead(weigh, func(sum *int, _ *grains.View, _ click) (int, error) { return *sum, nil }))
}

// twin is a node that records what its interceptor and its middleware see.
type twin struct {
	sites map[string]site

	mu   sync.Mutex
	seen []string // guarded by mu
}

func newTwin(t *testing.T) *twin {
	t.Helper()
	w, kind := new(twin), jars()
	node, err := quern.Open(t.Context(), quern.Config{
		Store: quern.StoreMemory, Shards: 4, Node: "twin", HTTP: "127.0.0.1:0", Logger: quiet,
		Kinds: []*grains.Kind{kind, orgs(nil)}, Interceptors: []grains.Interceptor{w.intercept},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	give(t, node, "acme", "ann", "member")
	port := serveSite(t, nil) // provides the client
	port.URL = "http://" + node.HTTPAddr()
	isSmall := func(_, _ string, in click) bool { return in.By < 3 }
	w.sites = map[string]site{
		"port":    port,
		"Handler": serveSite(t, quern.Batches(w.middleware(node.Handler(kind)))),
		"Web":     serveSite(t, quern.Batches(w.middleware(node.Web(member.Allow(fill.Allow(isSmall), fillSlowly, weigh))))),
	}
	return w
}

func (w *twin) note(what ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen = append(w.seen, fmt.Sprintln(what...))
}

func (w *twin) takeNotes() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	notes := w.seen
	w.seen = nil
	slices.Sort(notes)
	return notes
}

func (w *twin) intercept(ctx context.Context, call grains.Call, next func(context.Context) error) error {
	switch call.Key {
	case "acme/denied":
		return errors.New("not this one")
	case "acme/busy":
		return failure.New(failure.Overloaded, "later").After(2 * time.Second)
	case "acme/noted":
		ctx = grains.WithMeta(grains.WithUser(ctx, "ann"), "note", "intercepted")
	}
	err := next(ctx)
	_, hasDeadline := ctx.Deadline()
	w.note(call, hasDeadline, err)
	return err
}

func (w *twin) middleware(next http.Handler) http.Handler {
	return http.HandlerFunc(func(response http.ResponseWriter, r *http.Request) {
		key := r.URL.Query().Get("key")
		switch key {
		case "acme/read":
			_, _ = io.Copy(io.Discard, r.Body)
		case "acme/replaced":
			r.Body = io.NopCloser(strings.NewReader(`{"By":2}`))
		}
		next.ServeHTTP(response, r.WithContext(grains.WithUser(r.Context(), r.Header.Get("User"))))
		h := response.Header()
		w.note(r.URL.Path, key, h["Content-Type"], h["Quern-Reason"], h["Quern-Node"], h["Quern-Shard"])
	})
}

// oneByOne is like site.batch, but sends each call alone. The path must have a query.
func (s site) oneByOne(path string, calls []element, headers ...string) (all []line) {
	s.t.Helper()
	for _, c := range calls {
		body := cmp.Or(string(c.Request), emptyPost)
		response := s.send(path+"&key="+url.QueryEscape(c.Key), body, append(headers, "Idempotency-Key", c.IdempotencyKey)...) //nolint:bodyclose // send closes it
		text, err := io.ReadAll(response.Body)
		if err != nil {
			s.t.Fatal(err)
		}
		all = append(all, line{Status: response.StatusCode, Body: text, Headers: map[string]string{"Retry-After": response.Header.Get("Retry-After")}})
	}
	return all
}

// TestRandomBatchesEqualSingleCalls gives two nodes the same calls. One gets most of them in batches, so its stored
// results also pass between batches and single calls. A batch has each key once, because its calls run in any order.
func TestRandomBatchesEqualSingleCalls(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	mixed, single := newTwin(t), newTwin(t)
	for round := range tier.Size(60, 3000) {
		way := pick("port", "Handler", "Web")
		path := pick("/Jar/Fill", "/Jar/Fill", "/Jar/Fill", "/Jar/Weigh", "/Jar/FillSlowly", pick("/Jar/FillInside", "/Jar/Nothing", "/Jar/$state", "/No/Fill"))
		path += pick("?a=b", "?keyed=writes&pulse=1")
		headers := []string{"User", pick("ann", "ann", "ann", "bob", ""), pick("Other", "Quern-Meta-Note", "Quern-Meta-Note", "Connect-Timeout-Ms"), "600000"}
		var calls []element
		for _, key := range []string{
			"acme/1", "acme/a&b <é>", "acme/noted", fmt.Sprint("acme/new", round/2), pick("acme/denied", "acme/busy", "evil/1", ""), pick("acme/read", "acme/replaced"),
		} {
			odd := pick("", "null", `{"By":3}`, `{"By":1.0}`, `{"By":-1}`, `{"By":-2}`, `{"By":-3}`, `{"By":null}`, `{"Bye":1}`, `"text"`)
			once := pick("", fmt.Sprint(round), fmt.Sprint("again", round/8), pick("first", strings.Repeat("x", 129)))
			calls = append(calls, element{key, once, []byte(pick(`{"By":1}`, odd))})
		}
		send := mixed.sites[way].batch
		if round%5 == 0 {
			send = mixed.sites[way].oneByOne
		}
		got, want := send(path, calls, headers...), single.sites[way].oneByOne(path, calls, headers...)
		shown := func(l line) string { return details.ReplaceAllString(l.String(), "") + l.Headers["Retry-After"] }
		for i, c := range calls {
			if shown(got[i]) != shown(want[i]) {
				t.Errorf("round %d, %s %s, %q, %q:\ngot  %v\nwant %v", round, way, path, headers, c, got[i], want[i])
			}
		}
		if got, want := mixed.takeNotes(), single.takeNotes(); !slices.Equal(got, want) {
			t.Errorf("round %d, %s: the interceptor and the middleware have seen\n%s\nwant\n%s", round, way, got, want)
		}
	}
}
