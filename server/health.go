package server

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/server/internal/admit"
)

// healthPoll is the interval at which a health watch checks for a change.
const healthPoll = 500 * time.Millisecond

// health implements grpc.health.v1. It asks the backend on every check instead of caching a
// status, so that the status is never out of date. The service ends its watches when the server
// stops, so that the watches do not delay the shutdown.
type health struct {
	healthpb.UnimplementedHealthServer
	ready func(prober string) error
	// services and kinds list the names that may be checked. The empty name stands for the whole node.
	services, kinds []string
	// stopping is closed when the server begins to stop.
	stopping <-chan struct{}
}

// register adds the health service to g, on which all other services must already be registered.
// The argument kinds names the user-defined kinds, which clients call like services.
func (h *health) register(g *grpc.Server, kinds []string) {
	h.services = slices.AppendSeq([]string{""}, maps.Keys(g.GetServiceInfo()))
	h.kinds = kinds
	healthpb.RegisterHealthServer(g, h)
}

// state returns the status of a service. All known services have the same status.
func (h *health) state(ctx context.Context, service string) healthpb.HealthCheckResponse_ServingStatus {
	if !slices.Contains(h.services, service) && !slices.Contains(h.kinds, service) {
		return healthpb.HealthCheckResponse_SERVICE_UNKNOWN
	}
	var prober string
	if p, ok := peer.FromContext(ctx); ok {
		prober = p.Addr.String()
	}
	if h.ready(prober) != nil {
		return healthpb.HealthCheckResponse_NOT_SERVING
	}
	return healthpb.HealthCheckResponse_SERVING
}

// Check implements grpc.health.v1.
func (h *health) Check(ctx context.Context, in *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	state := h.state(ctx, in.GetService())
	if state == healthpb.HealthCheckResponse_SERVICE_UNKNOWN {
		return nil, status.Error(codes.NotFound, "unknown service")
	}
	return &healthpb.HealthCheckResponse{Status: state}, nil
}

// List implements grpc.health.v1. It leaves out the user-defined kinds, because its caller needs no rights.
func (h *health) List(ctx context.Context, _ *healthpb.HealthListRequest) (*healthpb.HealthListResponse, error) {
	state := &healthpb.HealthCheckResponse{Status: h.state(ctx, "")}
	statuses := make(map[string]*healthpb.HealthCheckResponse)
	for _, service := range h.services {
		statuses[service] = state
	}
	return &healthpb.HealthListResponse{Statuses: statuses}, nil
}

// Watch implements grpc.health.v1. It sends the current status and then each change, at most half
// a second late.
func (h *health) Watch(in *healthpb.HealthCheckRequest, stream grpc.ServerStreamingServer[healthpb.HealthCheckResponse]) error {
	tick := time.NewTicker(healthPoll)
	defer tick.Stop()
	last := healthpb.HealthCheckResponse_ServingStatus(-1)
	for {
		if now := h.state(stream.Context(), in.GetService()); now != last {
			last = now
			if err := stream.Send(&healthpb.HealthCheckResponse{Status: now}); err != nil {
				return err
			}
		}
		select {
		case <-tick.C:
		case <-h.stopping:
			if last == healthpb.HealthCheckResponse_SERVING {
				continue // send NOT_SERVING before ending the watch
			}
			return status.Error(codes.Unavailable, admit.ErrStopping.Message)
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		}
	}
}
