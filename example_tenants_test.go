package quern_test

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Org is the state of an organization, whose name is the grain's key.
type Org struct {
	Roles map[string]string // by user
	Cents int64
}

type Grant struct{ User, Role string }

type Payment struct {
	ID    string
	Cents int64
}

var (
	BadName  = failure.Refusal("BAD_NAME").Status(http.StatusConflict)
	NoCredit = failure.Refusal("NO_CREDIT").Status(http.StatusPaymentRequired)
)

var (
	Payments = grains.NewTable[string, int64]("Org", "payments")

	Create  = grains.Write[struct{}, struct{}]("Org", "Create").Refuses(BadName)
	SetRole = grains.Write[Grant, struct{}]("Org", "SetRole")
	Spend   = grains.Write[int64, int64]("Org", "Spend").Refuses(NoCredit)
	Credit  = grains.Write[Payment, struct{}]("Org", "Credit")
)

var (
	RoleOf = grains.Read[struct{}, string]("Org", "RoleOf")

	Member = grains.Ask(RoleOf, func(role string) bool { return role != "" })
	Admin  = grains.Ask(RoleOf, func(role string) bool { return role == "admin" })
)

func (o *Org) RoleOf(v *grains.View, _ struct{}) (string, error) {
	return o.Roles[v.Caller().User], nil
}

func (o *Org) Create(t *grains.Turn, none struct{}) (struct{}, error) {
	if o.Roles != nil || grains.Tenant(t.Key()) != t.Key() {
		return none, BadName.Refuse("the name is taken, or has a slash or a brace")
	}
	o.Roles = map[string]string{t.Caller().User: "admin"}
	return none, nil
}

func (o *Org) SetRole(_ *grains.Turn, g Grant) (none struct{}, _ error) {
	o.Roles[g.User] = g.Role
	return none, nil
}

func (o *Org) Spend(_ *grains.Turn, cents int64) (int64, error) {
	if cents < 0 || cents > o.Cents {
		return 0, NoCredit.Refuse("the balance is %d cents", o.Cents)
	}
	o.Cents -= cents
	return o.Cents, nil
}

func (o *Org) Credit(t *grains.Turn, p Payment) (none struct{}, _ error) {
	if !Payments.Has(t, p.ID) {
		Payments.Put(t, p.ID, p.Cents)
		o.Cents += p.Cents
	}
	return none, nil
}

var orgs = grains.New("Org",
	grains.OnRead(RoleOf, (*Org).RoleOf),
	grains.OnWrite(Create, (*Org).Create),
	grains.OnWrite(SetRole, (*Org).SetRole),
	grains.OnWrite(Spend, (*Org).Spend),
	grains.OnWrite(Credit, (*Org).Credit),
).Keeps(Payments)

type service struct {
	node   handles.Invoker
	secret []byte // shared with the payment provider
}

func (s service) routes(node *quern.Node) http.Handler {
	api := node.Web(
		Create.Allow(grains.LoggedIn),
		Member.Allow(RoleOf, Spend),
		Admin.Allow(SetRole, quern.Route("/orgs/{tenant}/keys", quern.JSON(s.newKey))),
	)
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", s.acceptKeys(api)))
	mux.Handle("/hooks/payments", quern.Webhook(s.isSigned, s.paid))
	return mux
}

// keyUser returns the user for whom an API key stands. No login may have such a name.
func keyUser(key string) string { return fmt.Sprintf("key:%x", sha256.Sum256([]byte(key))) }

func (s service) newKey(_ http.ResponseWriter, r *http.Request, _ struct{}) (string, error) {
	org := r.PathValue("tenant")
	key := org + "/" + rand.Text()
	_, err := SetRole.Call(r.Context(), s.node, org, Grant{keyUser(key), "member"})
	return key, err
}

func (s service) acceptKeys(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		if org := grains.Tenant(key); org != "" {
			ctx := grains.WithUser(r.Context(), keyUser(key))
			role, err := RoleOf.Call(ctx, s.node, org, struct{}{})
			if err != nil {
				http.Error(w, "cannot check the key", http.StatusServiceUnavailable)
				return
			}
			if role != "" { // otherwise any text would pass grains.LoggedIn
				r = r.WithContext(ctx)
			}
		}
		next.ServeHTTP(w, r)
	})
}

// Event has the few fields that matter of the provider's many.
type Event struct {
	ID, Type, Customer string
	Amount             int64
}

func (s service) isSigned(r *http.Request, body []byte) bool {
	mac := hmac.New(sha256.New, s.secret)
	mac.Write(body)
	return hmac.Equal([]byte(r.Header.Get("Signature")), fmt.Appendf(nil, "%x", mac.Sum(nil)))
}

func (s service) paid(_ http.ResponseWriter, r *http.Request, e Event) (none struct{}, _ error) {
	if e.Type != "payment" {
		return none, nil // after an error, the provider would send the event again
	}
	return Credit.Call(r.Context(), s.node, e.Customer, Payment{e.ID, e.Amount})
}

// A service with organizations, roles, API keys, and a webhook for payments.
func Example_tenants() {
	ctx := context.Background()
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{orgs}})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer node.Close(ctx)
	s := service{node: node, secret: []byte("secret")}
	site := s.routes(node)

	// post makes a request as a user who has logged in, unless the name is empty. It prints the status.
	post := func(what, user, path, body string, header ...string) []byte {
		r := httptest.NewRequestWithContext(grains.WithUser(ctx, user), http.MethodPost, path, strings.NewReader(body))
		r.Header.Set("Content-Type", "application/json")
		if len(header) == 2 {
			r.Header.Set(header[0], header[1])
		}
		w := httptest.NewRecorder()
		site.ServeHTTP(w, r)
		fmt.Println(w.Code, what)
		return w.Body.Bytes()
	}
	post("ann creates acme", "ann", "/api/Org/Create?key=acme", "{}")
	post("bob creates acme", "bob", "/api/Org/Create?key=acme", "{}")
	post("bob makes himself an admin", "bob", "/api/Org/SetRole?key=acme", `{"User":"bob","Role":"admin"}`)

	var key string
	_ = json.Unmarshal(post("ann gets an API key", "ann", "/api/orgs/acme/keys", "{}"), &key)
	post("the key gets another key", "", "/api/orgs/acme/keys", "{}", "Authorization", "Bearer "+key)
	post("a guessed key creates an organization", "", "/api/Org/Create?key=new", "{}", "Authorization", "Bearer acme/guess")

	const event = `{"id":"evt_1","type":"payment","customer":"acme","amount":500,"live":true}`
	mac := hmac.New(sha256.New, s.secret)
	mac.Write([]byte(event))
	post("a forged payment", "", "/hooks/payments", event, "Signature", "00")
	for range 2 {
		post("a payment", "", "/hooks/payments", event, "Signature", fmt.Sprintf("%x", mac.Sum(nil)))
	}
	post("the key spends 500", "", "/api/Org/Spend?key=acme", "500", "Authorization", "Bearer "+key)
	fmt.Printf("%s\n", post("the key spends 1", "", "/api/Org/Spend?key=acme", "1", "Authorization", "Bearer "+key))

	// Output:
	// 200 ann creates acme
	// 409 bob creates acme
	// 403 bob makes himself an admin
	// 200 ann gets an API key
	// 403 the key gets another key
	// 401 a guessed key creates an organization
	// 403 a forged payment
	// 200 a payment
	// 200 a payment
	// 200 the key spends 500
	// 402 the key spends 1
	// {"reason":"REFUSED","refusal":"NO_CREDIT","outcome":"not_done","retry":false,"code":"failed_precondition","message":"the balance is 0 cents"}
}
