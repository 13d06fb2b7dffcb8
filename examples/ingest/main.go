// Command ingest is a node that reads the NATS JetStream stream READINGS, and applies each record exactly once.
// A record is JSON like {"Meter":"roof","Value":17}. The variable NATS_URL names the server.
//
// It is a module of its own, so that Quern does not depend on NATS.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

// streamName is also the key of the stream's Partition.
const streamName = "READINGS"

func main() {
	serve.Program{Kinds: []*grains.Kind{NewPartitionKind(), NewMeterKind()}, Start: start}.Main()
}

// start runs a consumer on each node. If that stops, the node goes on, so that an operator can call Skip.
func start(ctx context.Context, node *quern.Node) (http.Handler, error) {
	broker, err := connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL))
	if err != nil {
		return nil, err
	}
	c := consumer{broker: broker, partition: PartitionAt(node, streamName), pause: time.Second, log: slog.Default()}
	go func() {
		defer broker.Conn().Close()
		if err := c.run(ctx); ctx.Err() == nil {
			slog.Error("the consumer has stopped", "err", err)
		}
	}()
	return nil, nil
}

func connect(url string) (jetstream.JetStream, error) {
	conn, err := nats.Connect(url, nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1))
	if err != nil {
		return nil, fmt.Errorf("connecting to NATS: %w", err)
	}
	return jetstream.New(conn)
}
