package server_test

import (
	"context"
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This backend's Status response is large.
type large struct {
	answering
	store string
}

func (l *large) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{Store: l.store}, nil
}

// BenchmarkFrames measures the cost of small messages, large requests and large replies on each
// transport.
func BenchmarkFrames(b *testing.B) {
	payload := strings.Repeat("x", 64<<10)
	conn := plain(b, start(b, &large{store: payload}).GRPCAddr())
	counters, clusters := quernv1.NewCounterServiceClient(conn), quernv1.NewClusterServiceClient(conn)
	add := func(key string) call {
		return func(ctx context.Context, _ string) error {
			_, err := counters.Add(ctx, &quernv1.CounterServiceAddRequest{Key: key})
			return err
		}
	}
	status := func(ctx context.Context, _ string) error {
		_, err := clusters.Status(ctx, &quernv1.ClusterServiceStatusRequest{})
		return err
	}
	b.Run("small", func(b *testing.B) { perCallers(b, add("k")) })
	b.Run("request=64KiB", func(b *testing.B) { perCallers(b, add(payload)) })
	b.Run("reply=64KiB", func(b *testing.B) { perCallers(b, status) })
}
