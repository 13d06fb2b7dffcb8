package serve_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/wallet"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// This is the whole function main of a program. It runs until SIGINT or SIGTERM.
func Example() {
	serve.Program{Kinds: []*grains.Kind{wallet.NewAccountKind()}}.Main()
}

// Start returns the program's public routes. A test can call it with a node of its own.
func ExampleProgram() {
	program := serve.Program{
		Kinds: []*grains.Kind{wallet.NewAccountKind()},
		Start: func(_ context.Context, node *quern.Node) (http.Handler, error) {
			return node.Web(wallet.AccountMethods.Balance.Allow(grains.Owner)), nil
		},
	}

	ctx := context.Background()
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: program.Kinds})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)
	site, err := program.Start(ctx, node)
	if err != nil {
		log.Fatal(err)
	}
	for _, user := range []string{"alice", "bob"} {
		loggedIn := grains.WithUser(ctx, user)
		request := httptest.NewRequestWithContext(loggedIn, http.MethodPost, "/Account/Balance?key=alice", nil)
		request.Header.Set("Content-Type", "application/json")
		response := httptest.NewRecorder()
		site.ServeHTTP(response, request)
		fmt.Println(user, response.Code)
	}
	// Output:
	// alice 200
	// bob 403
}
