package main

import (
	"net/http"

	"github.com/quern-io/quern/grains"
)

// Invoice is the state of one invoice. Its key begins with the organization, as in "acme/17".
//
//quern:kind
type Invoice struct {
	Org, Status, Customer string
	Day, Cents            int64
}

// Issue takes the organization from the key, so that no request can put a row into another one's list.
func (i *Invoice) Issue(t *grains.Turn, in Invoice) {
	*i = in
	i.Org = grains.Tenant(t.Key())
}

type Row struct {
	Org              string
	Day              int64
	Status, Customer string
	Cents            int64
}

//quern:index
func (i *Invoice) ByDate() Row { return Row{i.Org, i.Day, i.Status, i.Customer, i.Cents} }

// Filter is what a user has chosen above a list.
type Filter struct {
	Status, Customer string
	Cursor           grains.Cursor
}

// List is one page of invoices, newest first.
type List struct {
	Invoices []*Invoice
	Next     grains.Cursor
}

// Invoices returns a page of the organization's invoices.
func (*Org) Invoices(q *grains.Query, f Filter) (List, error) {
	rows := InvoiceIndexes.ByDate.Where("Org", "=", q.Key())
	if f.Status != "" {
		rows = rows.Where("Status", "=", f.Status)
	}
	if f.Customer != "" {
		rows = rows.Where("Customer", "^=", f.Customer) // starts with
	}
	matches, next, err := rows.Page(q, q, grains.Range[Row]{After: f.Cursor, Backward: true}, 50)
	list := List{Next: next}
	for _, match := range matches {
		list.Invoices = append(list.Invoices, match.State)
	}
	return list, err
}

// Dashboard is what the members see while they work.
type Dashboard struct {
	UnpaidCents int64
	Online      []string
}

// Dashboard adds up the unpaid invoices, and lists who is watching that sum.
func (*Org) Dashboard(q *grains.Query) (Dashboard, error) {
	unpaid := InvoiceIndexes.ByDate.Where("Org", "=", q.Key()).Where("Status", "=", "unpaid")
	cents, err := unpaid.Sum(q, q, "Cents")
	return Dashboard{UnpaidCents: cents, Online: q.Watchers()}, err
}

// totals returns the cents of an organization's invoices by status.
func (s service) totals(_ http.ResponseWriter, r *http.Request, _ struct{}) (map[string]int64, error) {
	rows := InvoiceIndexes.ByDate.Where("Org", "=", r.PathValue("tenant"))
	groups, err := rows.SumBy(r.Context(), s.node, "Cents", "Status")
	cents := make(map[string]int64)
	for _, group := range groups {
		cents[group.Value.Status] = group.Sum
	}
	return cents, err
}
