package quern_test

import (
	"context"
	"fmt"
	"log"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// Invoice is the state of one invoice. Its key begins with the organization, as in "acme/17".
type Invoice struct {
	Org, Status, Customer string
	Day, Cents            int64
}

// Row is the value of both indexes.
type Row struct {
	Org              string
	Rank             int64 // the date in ByDate, and the amount in ByAmount
	Status, Customer string
	Cents            int64
}

var (
	Issue    = grains.Write[Invoice, struct{}]("Invoice", "Issue")
	ByDate   = grains.NewIndex[Invoice, Row]("Invoice", "byDate")
	ByAmount = grains.NewIndex[Invoice, Row]("Invoice", "byAmount")
)

// Issue takes the organization from the key, so that no request can put a row into another one's list.
func (i *Invoice) Issue(t *grains.Turn, in Invoice) (none struct{}, _ error) {
	*i = in
	i.Org = grains.Tenant(t.Key())
	return none, nil
}

func (i *Invoice) rows(rank int64) []Row {
	return []Row{{Org: i.Org, Rank: rank, Status: i.Status, Customer: i.Customer, Cents: i.Cents}}
}

var invoiceKind = grains.New("Invoice",
	grains.OnWrite(Issue, (*Invoice).Issue),
	grains.OnIndex(ByDate, func(i *Invoice) []Row { return i.rows(i.Day) }),
	grains.OnIndex(ByAmount, func(i *Invoice) []Row { return i.rows(i.Cents) }))

// listQuery is what a user has chosen above a list.
type listQuery struct {
	ByAmount         bool
	Status, Customer string
	Cursor           grains.Cursor
}

func printInvoices(ctx context.Context, node *quern.Node, org string, q listQuery) error {
	list := ByDate
	if q.ByAmount {
		list = ByAmount
	}
	list = list.Where("Org", "=", org)
	if q.Status != "" {
		list = list.Where("Status", "=", q.Status)
	}
	if q.Customer != "" {
		list = list.Where("Customer", "^=", q.Customer) // starts with
	}
	invoices, next, err := list.Page(ctx, node, grains.Range[Row]{After: q.Cursor, Backward: true}, 50)
	if err != nil {
		return err
	}
	for _, invoice := range invoices {
		fmt.Println(invoice.Key, invoice.State.Customer, invoice.State.Cents)
	}
	fmt.Println("more:", next != "")
	return nil
}

func printTotals(ctx context.Context, node *quern.Node, org string) error {
	open := ByDate.Where("Status", "=", "unpaid")
	cents, err := open.Sum(ctx, node, "Cents")
	if err != nil {
		return err
	}
	debts, err := open.SumBy(ctx, node, "Cents", "Org")
	if err != nil {
		return err
	}
	counts, err := ByDate.Where("Org", "=", org).CountBy(ctx, node, "Status")
	if err != nil {
		return err
	}
	fmt.Println("unpaid:", cents)
	for _, debt := range debts {
		fmt.Println(debt.Value.Org, "is owed", debt.Sum)
	}
	for _, count := range counts {
		fmt.Println(org, "has", count.Count, count.Value.Status)
	}
	return nil
}

func showInvoices(ctx context.Context) error {
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{invoiceKind}})
	if err != nil {
		return err
	}
	defer node.Close(ctx)
	for key, invoice := range map[string]Invoice{
		"acme/1":    {Status: "unpaid", Customer: "alice", Day: 1, Cents: 700},
		"acme/2":    {Status: "paid", Customer: "alice", Day: 2, Cents: 900},
		"acme/3":    {Status: "unpaid", Customer: "alan", Day: 3, Cents: 200},
		"initech/1": {Status: "unpaid", Customer: "alice", Day: 1, Cents: 50},
	} {
		if _, err := Issue.Call(ctx, node, key, invoice); err != nil {
			return err
		}
	}
	if err := printInvoices(ctx, node, "acme", listQuery{ByAmount: true, Status: "unpaid", Customer: "al"}); err != nil {
		return err
	}
	return printTotals(ctx, node, "acme")
}

// This example lists the invoices of one organization with two filters, and adds them up.
func Example_listsAndTotals() {
	if err := showInvoices(context.Background()); err != nil {
		log.Fatal(err)
	}
	// Output:
	// acme/1 alice 700
	// acme/3 alan 200
	// more: false
	// unpaid: 950
	// acme is owed 900
	// initech is owed 50
	// acme has 1 paid
	// acme has 2 unpaid
}
