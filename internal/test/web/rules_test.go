package web

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

type grant struct{ User, Role string }

var (
	roles   = grains.NewTable[string, string]("Org", "roles")
	setRole = grains.Write[grant, none]("Org", "SetRole")
	roleOf  = grains.Read[none, string]("Org", "RoleOf")

	member = grains.Ask(roleOf, func(role string) bool { return role != "" })
	admin  = grains.Ask(roleOf, func(role string) bool { return role == "admin" })
)

// orgs returns the kind of the tenants. Unless it is nil, the function "before" runs in each read of a role.
func orgs(before func(user string) error) *grains.Kind {
	return grains.New("Org",
		grains.OnWrite(setRole, func(_ *none, t *grains.Turn, g grant) (none, error) {
			roles.Put(t, g.User, g.Role)
			return none{}, nil
		}),
		grains.OnRead(roleOf, func(_ *none, v *grains.View, _ none) (string, error) {
			if before != nil {
				if err := before(v.Caller().User); err != nil {
					return "admin", err
				}
			}
			role, _ := roles.Get(v, v.Caller().User)
			return role, nil
		})).Keeps(roles)
}

func give(tb testing.TB, to handles.Invoker, org, user, role string) {
	tb.Helper()
	if _, err := setRole.Call(tb.Context(), to, org, grant{user, role}); err != nil {
		tb.Fatal(err)
	}
}

// openTenants opens a node with organizations and boards, which share its only shard.
func openTenants(tb testing.TB, log *slog.Logger, before func(user string) error) *quern.Node {
	tb.Helper()
	node, err := quern.Open(tb.Context(), quern.Config{Store: quern.StoreMemory, Shards: 1, Kinds: []*grains.Kind{orgs(before), boards()}, Logger: log})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = node.Close(context.WithoutCancel(tb.Context())) })
	return node
}

var quiet = slog.New(slog.DiscardHandler)

// post returns the status and the body of a response. The headers are pairs of a name and a value.
func post(t *testing.T, h http.Handler, user, path, body string, headers ...string) string {
	t.Helper()
	r := protocol{http.MethodPost, path, "application/json", body}.request(t, user)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return fmt.Sprint(w.Code, " ", w.Body)
}

// ownRoute replies with its tenant.
var ownRoute = quern.Route("/orgs/{tenant}/name", quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (string, error) {
	return r.PathValue("tenant"), nil
}))

const denied = `403 {"reason":"DENIED","outcome":"not_done","retry":false,"code":"permission_denied","message":"you may not make this call"}`

func TestOneRuleGuardsEverything(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		flow := workflow.New[int, int]("Flow")
		approve := workflow.NewSignal[bool]("Flow", "Approve")
		jobs := workflow.NewQueue[int, int]("Jobs")
		flows := flow.Kind(func(_ *workflow.Run, n int) (int, error) { return n, nil }, workflow.OnSignal(approve))
		w := grainstest.New(t, orgs(nil), boards(), flows, jobs.Kind(workflow.Limits{}, nil))
		give(t, w, "acme", "ann", "admin")
		give(t, w, "acme", "bob", "member")
		give(t, w, "acme-2", "eve", "admin")
		api := w.Web(admin.Allow(add, total, setRole, flow.Start, approve, jobs.Add, ownRoute))

		for _, call := range []struct{ path, body, want string }{
			{"/Board/Add?key=acme/1", `{"By":1}`, "200 1"},
			{"/Tally/Total?key=acme/1", "{}", "200 1"},
			{"/Org/SetRole?key=acme", `{"User":"dan","Role":"admin"}`, "200 {}"},
			{"/Flow/Approve?key=acme/1", "true", `400 {"reason":"REFUSED","refusal":"NOT_FOUND"`},
			{"/Flow/Start?key=acme/1", "1", "200"},
			{"/Jobs/Add?key=acme", `{"Request":1}`, "200"},
			{"/orgs/acme/name", "{}", `200 "acme"`},
		} {
			for _, user := range []string{"bob", "eve"} {
				if got := post(t, api, user, call.path, call.body); got != denied {
					t.Errorf("%s by %s: got %s", call.path, user, got)
				}
			}
			if got := post(t, api, "", call.path, call.body); !strings.HasPrefix(got, `401 {"reason":"UNAUTHENTICATED"`) {
				t.Errorf("%s without a user: got %s", call.path, got)
			}
			if got := post(t, api, "ann", call.path, call.body); !strings.HasPrefix(got, call.want) {
				t.Errorf("%s by an admin: got %s, want %s", call.path, got, call.want)
			}
		}
		if got := post(t, api, "ann", "/Board/Wipe?key=acme/1", "{}"); !strings.Contains(got, "not open to the web") {
			t.Errorf("a method without a route: got %s", got)
		}
		if got := post(t, api, "ann", "/orgs/acme/name", "{}", "Cookie", "a=b", "Sec-Fetch-Site", "cross-site"); !strings.HasPrefix(got, "403") {
			t.Errorf("from another origin: got %s", got)
		}
		const calls = `[{"key":"acme/2","request":{"By":1}},{"key":"acme-2/2","request":{"By":1}}]`
		got := post(t, quern.Batches(api), "ann", "/Board/Add", calls, "Content-Type", batchType)
		if !strings.Contains(got, `{"call":0,"status":200`) || !strings.Contains(got, `{"call":1,"status":403`) {
			t.Errorf("a batch for two tenants: got %s", got)
		}
	})
}

func TestAKeyBelongsToOneTenant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, orgs(nil), boards())
		api := w.Web(admin.Allow(total, ownRoute))
		for _, org := range []string{"acme", "evil}x", "{evil", "x{evil}", "{}evil", "{evil/x}"} {
			give(t, w, org, "ann", "admin")
		}
		for key, tenant := range map[string]string{
			"acme": "acme", "acme/": "acme", "acme/1/2": "acme", "{acme}": "acme", "{acme}:1": "acme", "{acme}evil/1": "acme", "acme/{evil}": "acme",
			"acme-2": "acme-2", "acme2/1": "acme2", "acm": "acm", "Acme": "Acme", "acme ": "acme ", "acme:1": "acme:1",
			"evil/{acme}": "evil", "{evil}acme/1": "evil", "evil/../acme": "evil",
			"/acme": "", "x{acme}": "", "{acme": "", "{{acme}}": "", "{}acme": "", "{acme/1}": "", "\xff/1": "",
			"evil}x": "", "{evil": "", "x{evil}": "", "{}evil": "", "{evil/x}": "",
		} {
			if got := grains.Tenant(key); got != tenant {
				t.Errorf("Tenant(%q) = %q, want %q", key, got, tenant)
			}
			got := post(t, api, "ann", "/Board/Total?key="+url.QueryEscape(key), "{}")
			if (tenant == "acme" && got != "200 0") || (tenant != "acme" && got != denied) {
				t.Errorf("the key %q: got %s", key, got)
			}
			got = post(t, api, "ann", "/orgs/"+url.PathEscape(key)+"/name", "{}")
			if (key == "acme" && got != `200 "acme"`) || (key != "acme" && got != denied) {
				t.Errorf("%q in a path: got %s", key, got)
			}
		}
	})
}

func TestAWriteStaysInItsTenant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type keys struct{ A, B, C string }
		bound := grains.Write[keys, none]("Purse", "Pay").Reaches(func(in keys) string { return in.A })
		w := grainstest.New(t, orgs(nil), grains.New("Purse", grains.OnWrite(bound, func(calls *int, _ *grains.Turn, _ keys) (none, error) {
			*calls++
			return none{}, nil
		})))
		give(t, w, "acme", "ann", "admin")
		give(t, w, "evil", "eve", "admin")
		if _, err := bound.Call(t.Context(), w, "acme/old {evil}", keys{}); err != nil {
			t.Fatal(err)
		}
		var api http.Handler
		for range 2 { // as in two tests of a program
			bound.Reaches(func(in keys) string { return in.B })
			api = w.Web(admin.Allow(grains.Write[keys, none]("Purse", "Pay").Reaches(func(in keys) string { return in.C })))
		}
		for key, status := range map[string]string{
			"acme/1": "200", "{acme}:{evil}": "200", "acme/{acme}": "200", "acme/{acme/7}:1": "200", "acme/{}": "200",
			"acme/{17}": "200", "acme/old {evil}": "200", "acme/{{a}}": "200",
			"evil/1": "403", "acme/for {evil}": "403", "acme/{evil/7}": "403",
		} {
			if got := post(t, api, "ann", "/Purse/Pay?key="+url.QueryEscape(key), "{}"); !strings.HasPrefix(got, status) {
				t.Errorf("the key %s: got %s", key, got)
			}
			for _, field := range []string{"A", "B", "C"} {
				if got := post(t, api, "ann", "/Purse/Pay?key=acme/1", fmt.Sprintf("{%q:%q}", field, key)); !strings.HasPrefix(got, status) {
					t.Errorf("%s in %s: got %s", key, field, got)
				}
			}
		}
	})
}

func TestATenantHasOneGrainOfItsOwnKind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, orgs(nil))
		give(t, w, "acme", "ann", "admin")
		api := w.Web(admin.Allow(setRole))
		for _, key := range []string{"acme", "acme/", "acme/x", "{acme}", "{acme}:1"} {
			got := post(t, api, "ann", "/Org/SetRole?key="+url.QueryEscape(key), `{"User":"bob"}`)
			if (got == denied) != (key != "acme") {
				t.Errorf("the key %q: got %s", key, got)
			}
		}
	})
}

func TestAJobCannotNameTheRunOfAnotherTenant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		flow := workflow.New[int, int]("Flow")
		jobs := workflow.NewQueue[int, int]("Jobs")
		flows := flow.Kind(func(_ *workflow.Run, n int) (int, error) { return n, nil })
		w := grainstest.New(t, orgs(nil), flows, jobs.KindFor(workflow.Limits{}, flow))
		give(t, w, "acme", "ann", "admin")
		for _, route := range []grains.Route{admin.Allow(jobs.Add), admin.Allow(jobs.Add.Allow(grains.LoggedIn))} {
			api := w.Web(route)
			for id, want := range map[string]string{"": "200", "acme/1": "200", "{acme}:1": "200", "evil/1": "403", "evil": "403", "/1": "403"} {
				got := post(t, api, "ann", "/Jobs/Add?key=acme/main", fmt.Sprintf(`{"Request":1,"ID":%q}`, id))
				if !strings.HasPrefix(got, want) {
					t.Errorf("the ID %q: got %s, want %s", id, got, want)
				}
			}
		}
		got := post(t, w.Web(jobs.Add.Allow(grains.LoggedIn)), "ann", "/Jobs/Add?key=main", `{"Request":1,"ID":"7"}`)
		if got != `200 "7"` {
			t.Errorf("without tenants: got %s", got)
		}
	})
}

func TestAllRulesOfARouteApply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, orgs(nil), boards())
		notOwner := grains.Ask(roleOf, func(role string) bool { return role == "member" || role == "clerk" })
		notMember := grains.Ask(roleOf, func(role string) bool { return role == "owner" || role == "clerk" })
		api := w.Web(notOwner.Allow(notMember.Allow(add.Allow(func(_, _ string, in click) bool { return in.By == 1 }))))
		for _, role := range []string{"owner", "member", "clerk"} {
			give(t, w, "acme", role, role)
			for by := 1; by <= 2; by++ {
				got := post(t, api, role, "/Board/Add?key=acme", fmt.Sprintf(`{"By":%d}`, by))
				if (got != denied) != (role == "clerk" && by == 1) {
					t.Errorf("%s adds %d: got %s", role, by, got)
				}
			}
		}
	})
}

func TestARuleAsksTheGrainThatIsCalled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		assign := grains.Write[string, none]("Order", "Assign")
		isCustomer := grains.Read[none, bool]("Order", "IsCustomer")
		w := grainstest.New(t, orgs(nil), grains.New("Order",
			grains.OnWrite(assign, func(customer *string, _ *grains.Turn, to string) (none, error) {
				*customer = to
				return none{}, nil
			}),
			grains.OnRead(isCustomer, func(customer *string, v *grains.View, _ none) (bool, error) { return *customer == v.Caller().User, nil })))
		give(t, w, "acme", "ann", "member")
		for key, user := range map[string]string{"acme": "bob", "acme/1": "ann", "acme/2": "bob", "evil/1": "ann", "x{y}": "ann"} {
			if _, err := assign.Call(t.Context(), w, key, user); err != nil {
				t.Fatal(err)
			}
		}
		receipt := quern.Route("/orgs/{tenant}/receipts/{key...}", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		routes := grains.AskCalled(isCustomer, func(is bool) bool { return is }).Allow(assign, isCustomer, receipt)
		alone, inTenant := w.Web(routes), w.Web(member.Allow(routes))
		for _, c := range []struct{ user, key, want string }{
			{"ann", "acme/1", "200 200"},
			{"ann", "evil/1", "200 403"},
			{"ann", "x{y}", "200 403"},
			{"bob", "acme/2", "200 403"},
			{"bob", "acme/1", "403 403"},
			{"ann", "acme/2", "403 403"},
			{"ann", "acme/3", "403 403"},
			{"ann", "", "403 403"},
			{"ann", "\xff", "403 403"},
			{"", "acme/3", "401 401"},
		} {
			for _, path := range []string{"/Order/IsCustomer?key=", "/orgs/acme/receipts/"} {
				path += url.QueryEscape(c.key)
				if got := post(t, alone, c.user, path, "{}")[:4] + post(t, inTenant, c.user, path, "{}")[:3]; got != c.want {
					t.Errorf("%s by %q: got %s, want %s", path, c.user, got, c.want)
				}
			}
		}
		for _, want := range []string{"200 {}", denied} {
			if got := post(t, alone, "ann", "/Order/Assign?key=acme/1", `"bob"`); got != want {
				t.Errorf("giving the order away: got %s, want %s", got, want)
			}
		}
		watch := protocol{method: http.MethodGet, path: "/Order/IsCustomer?key=acme/1"}
		for user, want := range map[string]string{"ann": "DENIED", "bob": "data: true"} {
			if got := serveStream(alone, watch.request(t, user)).String(); !strings.Contains(got, want) {
				t.Errorf("the watch of %s: got %s", user, got)
			}
		}
	})
}

func TestARuleAsksAKindOfMessages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type origin = quernv1.StreamOrigin
		who := grains.Read[*origin, *origin]("test.v1.Org", "Who")
		kind := grains.New("test.v1.Org", grains.OnRead(who, func(_ *origin, v *grains.View, _ *origin) (*origin, error) {
			return &origin{Node: v.Caller().User}, nil
		}))
		isAnn := grains.Ask(who, func(o *origin) bool { return o.Node == "ann" })
		api := grainstest.New(t, kind, boards()).Web(isAnn.Allow(total))
		for user, want := range map[string]string{"ann": "200 0", "bob": denied} {
			if got := post(t, api, user, "/Board/Total?key=acme", "{}"); got != want {
				t.Errorf("%s: got %s", user, got)
			}
		}
	})
}

func TestAFaultInARuleDeniesTheCall(t *testing.T) {
	t.Parallel()
	const (
		broken = `409 {"reason":"HANDLER_FAILED","outcome":"not_done","retry":false,"code":"aborted",` +
			`"message":"your access cannot be checked; the cause is in the server's log"}`
		later = `429 {"reason":"OVERLOADED","outcome":"not_done","retry":true,"code":"resource_exhausted",` +
			`"message":"your access cannot be checked now; try again"}`
	)
	for fault, c := range map[string]struct{ want, logged string }{
		"refusal":   {denied, ""},
		"error":     {broken, "private error"},
		"panic":     {broken, "HANDLER_FAILED"},
		"predicate": {broken, "private predicate"},
		"hang":      {later, "has not answered within 3s"},
	} {
		for _, path := range []string{"/Board/Add?key=acme", "/orgs/acme/name"} {
			synctest.Test(t, func(t *testing.T) {
				log, released := new(stream), make(chan struct{})
				node := openTenants(t, slog.New(slog.NewTextHandler(log, nil)), func(string) error {
					switch fault {
					case "refusal":
						return noCredit.Refuse("private refusal")
					case "error":
						return errors.New("private error")
					case "panic":
						panic("private panic")
					case "hang":
						<-released
					}
					return nil
				})
				give(t, node, "acme", "ann", "admin")
				rule := grains.Ask(roleOf, func(role string) bool {
					if role != "" && fault == "predicate" {
						panic("private predicate")
					}
					return role != ""
				})
				got := post(t, node.Web(rule.Allow(add, ownRoute)), "ann", path, `{"By":1}`)
				close(released)
				if got != c.want {
					t.Errorf("%s at %s: got %s, want %s", fault, path, got, c.want)
				}
				_, line, failed := strings.Cut(log.String(), "a rule has failed")
				if failed != (c.logged != "") || !strings.Contains(line, c.logged) {
					t.Errorf("%s at %s: the log is %s", fault, path, log)
				}
				if n, err := total.Call(t.Context(), node, "acme", none{}); n != 0 || err != nil {
					t.Errorf("%s at %s: the total is %d, %v", fault, path, n, err)
				}
			})
		}
	}
}

func TestStrangersLeaveNothingBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int32
		node := openTenants(t, quiet, func(string) error {
			reads.Add(1)
			return nil
		})
		api := node.Web(member.Allow(add))
		for _, user := range []string{"", "eve"} {
			for i := range 20 {
				if got := post(t, api, user, fmt.Sprint("/Board/Add?key=org", i), `{"By":1}`, "Idempotency-Key", "k"); strings.HasPrefix(got, "200") {
					t.Errorf("%q got %s", user, got)
				}
			}
			if (reads.Load() > 0) != (user != "") {
				t.Errorf("after the calls of %q, the rule has made %d reads", user, reads.Load())
			}
		}
		for _, kind := range []string{"Org", "Board"} {
			if page, err := node.ListKeys(t.Context(), &quernv1.KeyServiceListRequest{Kind: kind}); len(page.GetKeys()) > 0 || err != nil {
				t.Errorf("%s has the keys %v, %v", kind, page, err)
			}
		}
	})
}

func TestARepeatedCallNeedsAccess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, orgs(nil), boards())
		api := w.Web(member.Allow(add))
		for _, step := range []struct{ role, want string }{{"member", "200 7"}, {"", denied}, {"member", "200 7"}} {
			give(t, w, "acme", "ann", step.role)
			w.Advance(time.Hour)
			if got := post(t, api, "ann", "/Board/Add?key=acme", `{"By":7}`, "Idempotency-Key", "once"); got != step.want {
				t.Errorf("with the role %q: got %s, want %s", step.role, got, step.want)
			}
		}
	})
}

func TestAStreamLosesAccess(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		node := openTenants(t, quiet, nil)
		api := node.Web(member.Allow(total, clicks))
		for name, revoked := range map[string]func(){
			"within a minute": func() { bubble.Pass(time.Minute) },
			"at EndStreams":   func() { endStreams(t, node, "bob") },
		} {
			bubble.Pass(time.Minute)
			give(t, node, "ann", "bob", "member")
			s := serveStream(api, p.request(t, "bob"))
			if s.ended.Load() {
				t.Fatalf("a member got %s", s)
			}
			give(t, node, "ann", "bob", "")
			revoked()
			if !s.ended.Load() {
				t.Errorf("the stream has not ended %s", name)
			}
			if again := serveStream(api, p.request(t, "bob")); !again.ended.Load() || !strings.Contains(again.String()+fmt.Sprint(again.header), "you may not") {
				t.Errorf("the stream has resumed: %s", again)
			}
		}
	})
}

func TestARouteLosesAccess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		give(t, node, "acme", "ann", "member")
		endless := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			fmt.Fprint(w, context.Cause(r.Context()))
		})
		api := node.Web(member.Allow(quern.Route("GET /orgs/{tenant}/export", endless)))
		s := serveStream(api, protocol{method: http.MethodGet, path: "/orgs/acme/export"}.request(t, "ann"))
		bubble.Pass(4*45*time.Second + time.Second)
		if s.ended.Load() {
			t.Fatalf("a member got %s", s)
		}
		give(t, node, "acme", "ann", "")
		bubble.Pass(time.Minute)
		if !strings.Contains(s.String(), failure.Denied.String()) {
			t.Errorf("after a minute without access: got %q", s)
		}
	})
}

func TestEndStreamsEndsTheStreamOfARoute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		endless := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		leave := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (none, error) {
			if err := node.EndStreams(r.Context(), "ann"); err != nil {
				return none{}, err
			}
			return setRole.Call(r.Context(), node, "acme", grant{User: "ann"})
		})
		api := node.Web(member.Allow(quern.Route("/orgs/{tenant}/export", endless), quern.Route("/orgs/{tenant}/leave", leave)))
		streams := make(map[string]*stream)
		for _, user := range []string{"ann", "bob"} {
			give(t, node, "acme", user, "member")
			streams[user] = serveStream(api, protocol{method: http.MethodGet, path: "/orgs/acme/export"}.request(t, user))
		}
		if got := post(t, api, "ann", "/orgs/acme/leave", "{}"); got != "200 {}" {
			t.Errorf("a route that is no stream: got %s", got)
		}
		synctest.Wait()
		for user, s := range streams {
			if ended := s.ended.Load(); ended != (user == "ann") {
				t.Errorf("the stream of %s has ended: %v", user, ended)
			}
		}
	})
}

func TestInvalidRules(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, orgs(nil), boards())
	isSet := func(role string) bool { return role != "" }
	for _, c := range []struct {
		want  string
		route grains.Route
	}{
		{"its rule is nil", grains.Rule{}.Allow(total)},
		{"its rule is nil", grains.Ask(roleOf, nil).Allow(total)},
		{"its rule is nil", admin.Allow(nil)},
		{"its rule is nil", admin.Allow(total.Allow(nil))},
		{"uninitialized", admin.Allow(grains.ReadMethod[none, int]{})},
		{"uninitialized", admin.Allow(quern.Route("/{tenant}", nil))},
		{"it has no rule", ownRoute},
		{"it has no rule", ownRoute.Limit(1, time.Second)},
		{"its rule is nil", grains.AskCalled(roleOf, nil).Allow(setRole)},
		{"cannot open Board/Total", grains.AskCalled(roleOf, isSet).Allow(total)},
		{"lacks the wildcard {key}", grains.AskCalled(roleOf, isSet).Allow(ownRoute)},
		{"names other grains", grains.AskCalled(roleOf, isSet).Allow(grains.Write[grant, none]("Org", "SetRole").Reaches(func(g grant) string { return g.User }))},
		{"is 0 calls in 1s", admin.Allow(total).Limit(0, time.Second)},
		{"is 5 calls in 60ns", admin.Allow(total).Limit(5, 60)},
		{"is 5 calls in 25h", admin.Allow(total).Limit(5, 25*time.Hour)},
		{"lacks the wildcard {tenant}", admin.Allow(quern.Route("/orgs/{org}", http.NotFoundHandler()))},
		{"already has a route", admin.Allow(total, member.Allow(total))},
		{"admits the zero reply of Org/RoleOf", grains.Ask(roleOf, func(role string) bool { return role != "banned" }).Allow(total)},
		{"does not serve the kind Team", grains.Ask(grains.Read[none, string]("Team", "RoleOf"), isSet).Allow(total)},
		{"no handler for Rank", grains.Ask(grains.Read[none, string]("Org", "Rank"), isSet).Allow(total)},
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, c.want) || !strings.Contains(got, "rules_test.go:") {
					t.Errorf("got %s, want %s", got, c.want)
				}
			}()
			w.Web(c.route)
		}()
	}
}
