package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
	"github.com/quern-io/quern/server/internal/stream"
	"github.com/quern-io/quern/server/internal/web"
)

// closeGrace is how long connections may take to close gracefully once no call is in flight.
const closeGrace = time.Second

// ErrStopped is returned by Start if the server has already been stopped.
var ErrStopped = errors.New("server: stopped")

// Server serves a node over the network. Its methods may be called concurrently.
type Server struct {
	*core
	streams  *stream.Service
	health   *health
	stopping chan struct{} // closed when the first call to Stop begins
	stopped  chan struct{} // closed when the first call to Stop has finished
	stopErr  error         // set before stopped is closed

	serving     sync.WaitGroup // the accept loops and followReadiness
	handlers    sync.WaitGroup // the HTTP handlers and the calls of ServeStream
	framed      sync.WaitGroup // the streams on dedicated connections
	framedConns atomic.Int64   // the number of those streams

	mu   sync.Mutex
	life struct { // guarded by mu; constant once ended is set
		started, ended    bool
		grpc              *grpc.Server
		grpcLis           *listen.Listener
		http              *http.Server
		httpLis           *listen.Listener
		grpcAddr, webAddr string
		gauges            []string
	}
}

// New returns a server. It does no I/O; call Start to begin serving.
func New(cfg Config) *Server {
	s := &Server{core: newCore(cfg), stopping: make(chan struct{}), stopped: make(chan struct{})}
	s.streams = s.newStreams()
	s.health = &health{ready: s.ready, stopping: s.stopping}
	return s
}

// core holds what the methods of the services need, with or without listeners.
type core struct {
	cfg       Config // with the defaults applied
	peers     Peer   // cfg.Backend if this node belongs to a cluster, and nil otherwise
	control   *admit.Control
	submitter *web.Submitter
	watchRPCs map[string]string // see findWatchRPCs
}

func newCore(cfg Config) *core {
	cfg = cfg.withDefaults()
	peers, clustered := cfg.Backend.(Peer)
	control := &admit.Control{
		Calls: admit.NewLimiter(cfg.MaxInFlight), Watches: admit.NewWatches(cfg.MaxWatches, cfg.MaxWatchesPerConn, nil),
		Memory: cfg.Memory, Access: cfg.Access, Reads: cfg.Reads, Waits: cfg.Waits, Intercept: cfg.Intercept, Clustered: clustered,
		Repairs: access.RepairsOf(cfg.APIs), Log: cfg.Logger, Metrics: cfg.Metrics, Failed: cfg.Failed, Tracer: cfg.Tracer,
	}
	if cfg.TLS != nil {
		control.NodeName, control.Plaintext = cfg.NodeName, cfg.AllowPlaintext
		control.RequireCertificate = cfg.RequireCertificate
	}
	return &core{cfg: cfg, peers: peers, control: control, submitter: web.NewSubmitter(cfg.Backend, control), watchRPCs: findWatchRPCs(cfg.Kinds)}
}

// CanListen checks whether Start could bind both addresses now, skipping an address that is empty.
// It returns the error that Start would return.
func CanListen(ctx context.Context, cfg Config) error {
	grpcLis, httpLis, err := listen.Open(ctx, listen.Config{GRPC: cfg.Listen, HTTP: cfg.HTTP, Bind: cfg.Bind, Logger: slog.New(slog.DiscardHandler)})
	for _, lis := range []*listen.Listener{grpcLis, httpLis} {
		if lis != nil {
			_ = lis.Close()
		}
	}
	return err
}

// ready answers a health probe from the given address. It returns the reason why the node or its program is not serving, or nil.
func (s *Server) ready(prober string) error {
	if s.control.Calls.Closed() {
		return admit.ErrStopping
	}
	if err := s.cfg.Backend.Ready(); err != nil || s.cfg.ProgramReady == nil {
		return err
	}
	return s.cfg.ProgramReady(prober)
}

// Start opens the listeners and returns once they accept connections. ctx applies only to the
// start itself.
//
// Start fails if the configuration is incomplete, if the server has already been started, or if an
// address cannot be bound, in which case no listener stays open. After Stop, Start returns
// ErrStopped.
func (s *Server) Start(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.cfg.validate(); err != nil {
		return err
	}
	switch {
	case s.life.ended:
		return ErrStopped
	case s.life.started:
		return errors.New("server: already started")
	}
	origins, err := ParseOrigins(s.cfg.AllowOrigins)
	if err != nil {
		return fmt.Errorf("server: %w", err)
	}
	grpcLis, httpLis, err := listen.Open(ctx, listen.Config{
		GRPC: s.cfg.Listen, HTTP: s.cfg.HTTP, Bind: s.cfg.Bind, TLS: s.cfg.TLS, Logger: s.cfg.Logger,
		MaxConns: s.cfg.MaxConns, HandshakeTimeout: s.cfg.HandshakeTimeout, WriteTimeout: s.cfg.WriteTimeout,
		Memory: s.cfg.Memory, MaxGRPCMessage: s.cfg.maxGRPCMessage(),
	})
	if err != nil {
		return err
	}
	s.life.started = true
	s.gauge("quern_server_calls_in_flight", s.control.Calls.InFlight)
	s.gauge("quern_server_watches", func() int64 { return int64(s.control.Watches.Count()) })
	if grpcLis != nil {
		s.serveGRPC(ctx, grpcLis)
	}
	if httpLis != nil {
		s.serveHTTP(ctx, httpLis, origins)
	}
	if s.peers != nil {
		s.serving.Go(s.followReadiness)
	}
	return nil
}

// restart marks the failure of a listener, which then accepts no further connections.
var restart = problem.ListenerFailed.Lasting()

// serveGRPC starts serving gRPC on lis. s.mu must be held.
func (s *Server) serveGRPC(ctx context.Context, lis *listen.Listener) {
	s.life.grpc = s.newGRPC(lis)
	s.life.grpcLis = lis
	s.life.grpcAddr = lis.Addr().String()
	s.countConns("grpc", func() int64 { return lis.Conns() - s.framedConns.Load() })
	s.countConns("frames", s.framedConns.Load)
	g := s.life.grpc
	s.serving.Go(func() {
		if err := g.Serve(lis); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			s.cfg.Logger.Error("gRPC listener failed", slog.Any("err", err), restart) //nolint:sloglint // outlives Start's context
		}
	})
	s.cfg.Logger.InfoContext(ctx, "serving gRPC", slog.String("addr", s.life.grpcAddr))
}

// serveHTTP starts serving HTTP on lis. s.mu must be held.
func (s *Server) serveHTTP(ctx context.Context, lis *listen.Listener, origins []string) {
	s.life.http, s.life.webAddr = s.newHTTP(lis.Addr().String(), origins), lis.Addr().String()
	s.life.httpLis = lis
	s.countConns("http", lis.Conns)
	h := s.life.http
	accepting := lis.ForHTTP(&s.serving)
	s.serving.Go(func() {
		if err := h.Serve(accepting); !errors.Is(err, http.ErrServerClosed) {
			s.cfg.Logger.Error("HTTP listener failed", slog.Any("err", err), restart) //nolint:sloglint // outlives Start's context
		}
	})
	s.cfg.Logger.InfoContext(ctx, "serving HTTP", slog.String("addr", s.life.webAddr))
}

func (s *Server) countConns(transport string, open func() int64) {
	s.gauge(fmt.Sprintf("quern_server_connections{transport=%q}", transport), open)
}

// gauge registers a gauge, which Stop unregisters. s.mu must be held.
func (s *Server) gauge(name string, value func() int64) {
	s.cfg.Metrics.UnregisterMetric(name) // left over from an earlier server on this set
	s.cfg.Metrics.NewGauge(name, func() float64 { return float64(value()) })
	s.life.gauges = append(s.life.gauges, name)
}

// GRPCAddr returns the address of the gRPC listener with its actual port, or an empty string if
// there is no such listener.
func (s *Server) GRPCAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.life.grpcAddr
}

// HTTPAddr returns the address of the HTTP listener with its actual port, or an empty string if
// there is no such listener.
func (s *Server) HTTPAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.life.webAddr
}

// Stop shuts the server down and waits for all its goroutines. Calls in flight may finish until
// ctx ends. The remaining calls are then aborted, and Stop returns an error that wraps ctx.Err().
// A backend that ignores the cancellation of a call's context delays Stop. The interceptors of aborted
// operations on streams can outlive Stop; see AwaitInterceptors.
//
// Later calls to Stop wait for the first call and return the same result, or fail when their own
// context ends.
func (s *Server) Stop(ctx context.Context) error {
	s.mu.Lock()
	first := !s.life.ended
	s.life.ended = true
	s.mu.Unlock()
	if first {
		s.stopErr = s.stop(ctx)
		close(s.stopped)
		return s.stopErr
	}
	select {
	case <-s.stopped:
		return s.stopErr
	case <-ctx.Done():
		return fmt.Errorf("server: wait for an earlier Stop call: %w", ctx.Err())
	}
}

func (s *Server) stop(ctx context.Context) error {
	s.control.Calls.Close()
	close(s.stopping)
	s.streams.Drain()
	s.cfg.Backend.EndWaits()
	s.control.Watches.Close()
	cut := s.control.Calls.Drain(ctx)
	s.streams.CancelInterceptors()
	s.closeAll(ctx)
	for _, name := range s.life.gauges {
		s.cfg.Metrics.UnregisterMetric(name)
	}
	if cut > 0 {
		s.cfg.Logger.WarnContext(ctx, "stopped with calls in flight", slog.Int64("calls", cut))
		return fmt.Errorf("server: stop: %d calls aborted: %w", cut, ctx.Err())
	}
	return nil
}

// closeAll closes the gRPC and HTTP servers, gracefully until ctx ends or closeGrace has passed,
// and then by force. It returns when all goroutines of both servers have exited.
func (s *Server) closeAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, closeGrace)
	defer cancel()
	var closing sync.WaitGroup
	if g := s.life.grpc; g != nil {
		closing.Go(func() {
			await(ctx, g.GracefulStop, func() {
				s.life.grpcLis.CloseConns()
				g.Stop()
			})
		})
		closing.Go(func() { await(ctx, s.framed.Wait, s.life.grpcLis.CloseConns) })
	}
	if h := s.life.http; h != nil {
		closing.Go(func() {
			if h.Shutdown(ctx) != nil {
				_ = h.Close()
			}
			s.life.httpLis.CloseConns() // connections that h does not track yet
		})
	}
	closing.Wait()
	s.handlers.Wait()
	s.serving.Wait()
	s.streams.Wait()
}

// await returns when wait has returned. If ctx ends first, it calls force, which must make wait return.
func await(ctx context.Context, wait, force func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		wait()
	}()
	select {
	case <-done:
	case <-ctx.Done():
		force()
		<-done
	}
}
