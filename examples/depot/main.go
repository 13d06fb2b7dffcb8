// Command depot is a gRPC service that embeds a node. The node has a kind that depot.proto defines, a live total
// and a workflow. "buf generate" writes the code in depotv1, and "go generate" writes quern_gen.go.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/depot/depotv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// checkout implements the program's own service.
type checkout struct {
	depotv1.UnimplementedCheckoutServer

	node *quern.Node
}

func (c checkout) Buy(ctx context.Context, in *depotv1.BuyRequest) (*depotv1.Amount, error) {
	stock := depotv1.StockAt(c.node, in.GetProduct()).IdempotencyKey(in.GetId())
	left, err := stock.Take(ctx, &depotv1.Amount{Units: in.GetUnits()})
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return nil, status.Error(codes.Code(e.Reason.Code()), e.Error())
	}
	return left, err
}

func run(ctx context.Context) (err error) {
	node, err := quern.Open(ctx, quern.Config{
		DataDir: "quern-data",
		Kinds:   []*grains.Kind{stockKind, NewRestockKind()},
		Listen:  "127.0.0.1:7411", // for the stubs of Stock, and the command quern
		HTTP:    "127.0.0.1:7412", // for JSON, gRPC-Web, Connect and the console
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close(context.WithoutCancel(ctx))) }()

	server := grpc.NewServer()
	depotv1.RegisterCheckoutServer(server, checkout{node: node})
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:50051")
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, server.GracefulStop)
	return server.Serve(listener)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
