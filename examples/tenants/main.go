// Command tenants serves an API for organizations, with roles, API keys, a webhook, and lists and totals
// of invoices. It has no login, for which see examples/shop. Instead, it creates one organization for the
// key in ADMIN_KEY:
//
//	ADMIN_KEY=acme/secret WEBHOOK_SECRET=secret go run ./examples/tenants
//	curl -H 'authorization: Bearer acme/secret' -H 'content-type: application/json' -d '{}' 'localhost:8080/api/Org/Invoices?key=acme'
package main

import (
	"context"
	"errors"
	"net/http"
	"os"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

func main() { serve.Program{Kinds: kinds(), Start: start}.Main() }

func kinds() []*grains.Kind { return []*grains.Kind{NewOrgKind(), NewInvoiceKind()} }

func start(ctx context.Context, node *quern.Node) (http.Handler, error) {
	key, secret := os.Getenv("ADMIN_KEY"), os.Getenv("WEBHOOK_SECRET")
	if key == "" || secret == "" {
		return nil, errors.New("set ADMIN_KEY to ORGANIZATION/SECRET, and WEBHOOK_SECRET to another secret")
	}
	err := OrgAt(node, grains.Tenant(key)).Create(grains.WithUser(ctx, keyUser(key)))
	if err != nil && !errors.Is(err, BadName) { // an earlier start may have created it
		return nil, err
	}
	return service{node, []byte(secret)}.routes(), nil
}
