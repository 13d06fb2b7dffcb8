package main

import (
	"net/http"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Org is the state of an organization, whose name is the grain's key.
//
//quern:kind
type Org struct {
	Created bool
	Cents   int64
}

// Roles has the role of each user.
var Roles = grains.NewTable[string, string](OrgKind, "roles")

func (*Org) RoleOf(v *grains.View) string {
	role, _ := Roles.Get(v, v.Caller().User)
	return role
}

var (
	Member = grains.Ask(OrgMethods.RoleOf, func(role string) bool { return role != "" })
	Admin  = grains.Ask(OrgMethods.RoleOf, func(role string) bool { return role == "admin" })
)

var (
	BadName  = failure.Refusal("BAD_NAME").Status(http.StatusConflict)
	NoOrg    = failure.Refusal("NO_ORG").Status(http.StatusNotFound)
	NoCredit = failure.Refusal("NO_CREDIT").Status(http.StatusPaymentRequired)
)

// Create makes the caller the first admin.
//
//quern:refuses BadName
func (o *Org) Create(t *grains.Turn) error {
	if o.Created || grains.Tenant(t.Key()) != t.Key() {
		return BadName.Refuse("the name is taken, or has a slash or a brace")
	}
	o.Created = true
	Roles.Put(t, t.Caller().User, "admin")
	return nil
}

// Grant gives a user a role. An empty role revokes the user's access.
type Grant struct{ User, Role string }

func (*Org) SetRole(t *grains.Turn, g Grant) { Roles.Put(t, g.User, g.Role) }

// Spend returns the remaining credit.
//
//quern:refuses NoCredit
func (o *Org) Spend(_ *grains.Turn, cents int64) (int64, error) {
	if cents < 0 || cents > o.Cents {
		return 0, NoCredit.Refuse("the balance is %d cents", o.Cents)
	}
	o.Cents -= cents
	return o.Cents, nil
}

// Payment is money that the payment provider has received.
type Payment struct {
	ID    string
	Cents int64
}

var Payments = grains.NewTable[string, int64](OrgKind, "payments")

//quern:refuses NoOrg
func (o *Org) Credit(t *grains.Turn, p Payment) error {
	if !o.Created {
		return NoOrg
	}
	if !Payments.Has(t, p.ID) {
		Payments.Put(t, p.ID, p.Cents)
		o.Cents += p.Cents
	}
	return nil
}
