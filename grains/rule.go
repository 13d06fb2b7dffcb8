package grains

import (
	"context"
	"slices"
	"strings"
	"unsafe"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
)

// Rule admits callers from the web according to the state of a grain. Create one with [Ask] or [AskCalled].
type Rule struct{ ask *kind.Ask }

// Ask declares a rule that asks the grain of a tenant about the caller:
//
//	var RoleOf = grains.Read[struct{}, string]("Org", "RoleOf") // the role of v.Caller().User
//	var Admin = grains.Ask(RoleOf, func(role string) bool { return role == "admin" })
//
// For each call to a key, the rule calls m on the grain [Tenant](key), as the same user and with an empty
// request. It lets the call through if admits returns true for the reply. An anonymous caller is turned away
// without that read. So is a key that has no tenant, and a key of m's own kind that is more than a tenant's name.
// A write is denied if it would create a grain whose tag belongs to another tenant that exists, as in "globex/{acme}".
// If m refuses, the caller is denied. If the read fails, panics or takes more than 3 s, the call fails without
// running, and does not learn the cause.
//
// The function must be safe for concurrent use, and must not block. It must return false for the zero
// reply, which anyone can get from a grain that does not exist; quern.Node.Web checks that.
func Ask[Q, A any](m ReadMethod[Q, A], admits func(reply A) bool) Rule {
	return newRule(&kind.Ask{Site: caller()}, m, admits)
}

// AskCalled is like [Ask], but the rule asks the grain that is called, whose key need not have a tenant:
//
//	func (o *Order) IsCustomer(v *grains.View) bool { return o.Customer == v.Caller().User }
//
//	var Customer = grains.AskCalled(OrderMethods.IsCustomer, func(is bool) bool { return is })
//
// The rule can open only the methods and feeds of m's own kind, and a quern.Route with the wildcard {key}. A method
// that [WriteMethod.Reaches] other grains also needs a rule from Ask, or one that sees its request.
//
// The read and the call are separate turns, so a call that has just been admitted may run after a change of the answer.
// A watch or a feed passes the rule again for each update, after that update was read.
func AskCalled[Q, A any](m ReadMethod[Q, A], admits func(reply A) bool) Rule {
	return newRule(&kind.Ask{Site: caller(), Called: true}, m, admits)
}

// newRule fills in the method and the functions of ask.
func newRule[Q, A any](ask *kind.Ask, m ReadMethod[Q, A], admits func(reply A) bool) Rule {
	if m.to == nil || admits == nil {
		return Rule{}
	}
	ask.Kind, ask.Method = string(m.to.kind), m.to.name
	ask.AdmitsZero = func() bool { return admits(load[A](m.to.reply, m.to.reply.empty())) }
	ask.Admits = func(ctx context.Context, to handles.Invoker, key string) (bool, error) {
		var empty Q
		reply, err := m.Call(ctx, to, key, empty)
		if err != nil {
			return false, err
		}
		return admits(reply), nil
	}
	return Rule{ask}
}

// Tenant returns the tenant to which a key belongs: the text in the braces with which the key begins, or
// else the text before the first slash, or else the whole key. So "acme", "acme/17" and "{acme}:17" belong
// to "acme", but "acme-2" does not. The result is empty if that text is not a valid key, or contains a
// brace or a slash. A name is therefore fit for a tenant if it is not empty and equals Tenant(name).
func Tenant(key string) string {
	name, _, _ := strings.Cut(key, "/")
	if tagged, ok := strings.CutPrefix(key, "{"); ok && strings.Contains(tagged, "}") {
		name, _, _ = strings.Cut(tagged, "}")
	}
	if strings.ContainsAny(name, "{}/") || keyspace.Check(name) != nil {
		return ""
	}
	return name
}

// Reaches declares that a request of m names another grain. The function returns that grain's key, or "" for
// none. A rule from [Ask] then denies a call whose two keys have different tenants. Call Reaches once for each key that
// a request can name; all of them are checked.
//
// Reaches changes the declaration for all copies of m, and returns m. Once quern.Node.Web has put the method
// behind a Rule, Reaches panics, because that handler would not check the key. Only a line that has called it
// before may do so again, as it does if each test creates the same routes.
func (m WriteMethod[Q, A]) Reaches(key func(in Q) string) WriteMethod[Q, A] {
	r := reach{site: caller()}
	if key != nil {
		r.key = func(in unsafe.Pointer) string { return key(load[Q](m.to.request, in)) }
	}
	m.to.addReach(r)
	return m
}

// reach is an argument of WriteMethod.Reaches, with its type erased.
type reach struct {
	site string
	key  func(in unsafe.Pointer) string
}

func (m *method) addReach(r reach) {
	declaring.Lock()
	defer declaring.Unlock()
	repeated := slices.ContainsFunc(m.reaches, func(other reach) bool { return other.site == r.site })
	switch {
	case m.routed && !repeated, r.key == nil && m.frozen():
		panicInUse(m, "Reaches")
	case r.key == nil:
		m.problems = append(m.problems, "the function of Reaches is nil")
	default:
		m.reaches = append(m.reaches, r)
	}
}

// TakeReaches implements kind.Reacher.
func (m *method) TakeReaches() kind.Reaches {
	declaring.Lock()
	defer declaring.Unlock()
	m.routed = true
	reaches := m.reaches
	if len(reaches) == 0 {
		return nil
	}
	return func(keys []string, q *command) ([]string, error) {
		in, _, err := m.decode(q, nil) // exactly as the handler will
		if err != nil {
			return nil, err
		}
		for _, r := range reaches {
			if key := r.key(in); key != "" {
				keys = append(keys, key)
			}
		}
		return keys, nil
	}
}

// Routable is a [WriteMethod], a [ReadMethod], a [Feed] or a [Route].
type Routable interface{ route() kind.Route }

// Allow returns one route that opens all the given methods and feeds to the callers that r admits. If an
// argument is itself a route, its own rule applies too, as in Admin.Allow(Refund.Allow(isSmall)).
func (r Rule) Allow(open ...Routable) Route {
	group := kind.Route{Site: caller(), Ask: r.ask}
	if r.ask == nil {
		return seal(group)
	}
	for _, one := range open {
		var member kind.Route
		if one != nil {
			member = one.route()
		}
		if member.Site == "" {
			member.Site = group.Site
		}
		group.Members = append(group.Members, member)
	}
	return seal(group)
}

func (r Route) route() kind.Route { return kind.SealedRoute(r).Unseal() }

func (m WriteMethod[Q, A]) route() kind.Route { return m.to.route() }

func (m ReadMethod[Q, A]) route() kind.Route { return m.to.route() }

// route returns a route that has no rule yet. m may be nil.
func (m *method) route() kind.Route {
	if m == nil {
		return kind.Route{}
	}
	return kind.Route{Kind: string(m.kind), Method: m.name, Reacher: m}
}

func (f Feed[V]) route() kind.Route {
	if f.of == nil {
		return kind.Route{}
	}
	return kind.Route{Kind: string(f.of.of), Feed: f.of.Name}
}
