package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/access"
)

// closeGrace is how long connections may take to close gracefully once no call is in flight.
const closeGrace = time.Second

// ErrStopped is returned by Start if the server has already been stopped.
var ErrStopped = errors.New("server: stopped")

// Server serves a node over the network. Its methods may be called concurrently.
type Server struct {
	cfg      Config
	core     *core
	grains   *grainService
	health   *health
	origins  []string      // the parsed Config.AllowOrigins; set by Start
	stopping chan struct{} // closed when the first call to Stop begins
	stopped  chan struct{} // closed when the first call to Stop has finished
	// intercepting is the backend of the streams, or nil if the server has no interceptor.
	intercepting *interceptingBackend

	// The field "handlers" tracks running HTTP handlers and stream goroutines. The field "framed"
	// tracks the connections that carry frames without gRPC, and the field "serving" tracks the
	// accept loops.
	handlers, framed, serving sync.WaitGroup
	warnings                  rateLimit // limits warnings about failed handshakes

	mu   sync.Mutex
	life struct { // guarded by mu
		started, ended    bool
		grpc              *grpc.Server
		grpcLis           *listener
		http              *http.Server
		httpLis           *listener
		grpcAddr, webAddr string
		stopErr           error
		gauges            []string
	}
}

// New returns a server. It does no I/O; call Start to begin serving.
func New(cfg Config) *Server {
	cfg = cfg.withDefaults()
	s := &Server{
		cfg:      cfg,
		stopping: make(chan struct{}),
		stopped:  make(chan struct{}),
	}
	if s.core = newCore(cfg); cfg.Intercept != nil {
		s.intercepting = newInterceptingBackend(s.core)
	}
	s.grains = s.newGrains(newGRPCTransport())
	s.health = &health{ready: s.ready, stopping: s.stopping}
	return s
}

// newCore returns the core for a configuration that has its defaults applied.
func newCore(cfg Config) *core {
	c := &core{
		backend: cfg.Backend, admin: cfg.Admin, log: cfg.Logger, limiter: newLimiter(cfg.MaxInFlight),
		watches: newWatchTable(cfg.MaxWatches, cfg.MaxWatchesPerConn), heartbeat: cfg.Heartbeat,
		access: cfg.Access, refusals: &spacing{pause: refusalPause, most: refusalPauseMax}, reads: cfg.Reads, apis: cfg.APIs, tracer: cfg.Tracer,
		intercept: cfg.Intercept, isWatch: cfg.Watches, timedCursors: cfg.TimedCursors, writeTimeout: cfg.WriteTimeout,
	}
	c.peers, _ = cfg.Backend.(Peer)
	if cfg.TLS != nil {
		c.nodeName, c.plaintext = cfg.NodeName, cfg.AllowPlaintext
	}
	return c
}

// callers returns a function that creates the caller for a method on the given transport.
func (s *Server) callers(name string, t transport) newCaller {
	return func(m *handles.Method) *caller {
		return &caller{
			core: s.core, transport: t, method: m, need: access.NeedOf(m.Procedure),
			metrics: newMethodMetrics(s.cfg.Metrics, name, m.Kind+"."+m.Name),
		}
	}
}

// ready returns nil if the node is serving, or else the reason why the node is not serving.
func (s *Server) ready() error {
	if s.core.limiter.closed.Load() {
		return errStopping
	}
	return s.cfg.Backend.Ready()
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
	s.origins = origins
	grpcLis, httpLis, err := s.listen(ctx)
	if err != nil {
		return err
	}
	s.life.started = true
	s.gauge("quern_server_calls_in_flight", func() float64 { return float64(s.core.limiter.inFlight.Load()) })
	s.gauge("quern_server_watches", func() float64 { return float64(s.core.watches.count()) })
	if grpcLis != nil {
		s.serveGRPC(ctx, grpcLis)
	}
	if httpLis != nil {
		s.serveHTTP(ctx, httpLis)
	}
	return nil
}

// listen binds the configured addresses. A listener that is not configured is nil.
func (s *Server) listen(ctx context.Context) (grpcLis, httpLis *listener, err error) {
	all := newDescriptors(descriptorLimit())
	if share := all.share(s.cfg.MaxConns); share < int64(s.cfg.MaxConns) {
		s.cfg.Logger.InfoContext(ctx, "connection limit lowered to fit the open file limit",
			slog.Int64("connections", share), slog.Int64("open_files", descriptorLimit()))
	}
	if s.cfg.Listen != "" {
		if grpcLis, err = listen(ctx, s.cfg.Listen, "gRPC", "--listen", &s.cfg, all); err != nil {
			return nil, nil, err
		}
	}
	if s.cfg.HTTP != "" {
		if httpLis, err = listen(ctx, s.cfg.HTTP, "HTTP", "--http", &s.cfg, all); err != nil {
			if grpcLis != nil {
				_ = grpcLis.Close()
			}
			return nil, nil, err
		}
	}
	return grpcLis, httpLis, nil
}

// serveGRPC starts serving gRPC on lis. s.mu must be held.
func (s *Server) serveGRPC(ctx context.Context, lis *listener) {
	s.life.grpc, s.life.grpcLis, s.life.grpcAddr = s.newGRPC(), lis, lis.Addr().String()
	s.countConns("grpc", func() int64 { return lis.open.Load() - lis.framed.Load() })
	s.countConns("frames", lis.framed.Load)
	g := s.life.grpc
	s.serving.Go(func() {
		if err := g.Serve(lis); err != nil {
			s.cfg.Logger.Error("gRPC listener failed", slog.Any("err", err)) //nolint:sloglint // outlives Start's context
		}
	})
	s.cfg.Logger.InfoContext(ctx, "serving gRPC", slog.String("addr", s.life.grpcAddr))
}

// serveHTTP starts serving HTTP on lis. s.mu must be held.
func (s *Server) serveHTTP(ctx context.Context, lis *listener) {
	s.life.http, s.life.webAddr = s.newHTTP(lis.Addr().String()), lis.Addr().String()
	s.life.httpLis = lis
	s.countConns("http", lis.open.Load)
	h := s.life.http
	var accepting net.Listener = lis
	if s.cfg.TLS != nil {
		accepting = s.newMixedListener(lis)
	}
	s.serving.Go(func() {
		if err := h.Serve(accepting); !errors.Is(err, http.ErrServerClosed) {
			s.cfg.Logger.Error("HTTP listener failed", slog.Any("err", err)) //nolint:sloglint // outlives Start's context
		}
	})
	s.cfg.Logger.InfoContext(ctx, "serving HTTP", slog.String("addr", s.life.webAddr))
}

func (s *Server) countConns(transport string, open func() int64) {
	s.gauge(fmt.Sprintf("quern_server_connections{transport=%q}", transport), func() float64 { return float64(open()) })
}

// gauge registers a gauge, which Stop unregisters. s.mu must be held.
func (s *Server) gauge(name string, value func() float64) {
	s.cfg.Metrics.UnregisterMetric(name) // left over from an earlier server on this set
	s.cfg.Metrics.NewGauge(name, value)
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
		err := s.stop(ctx)
		s.mu.Lock()
		s.life.stopErr = err
		s.mu.Unlock()
		close(s.stopped)
		return err
	}
	select {
	case <-s.stopped:
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.life.stopErr
	case <-ctx.Done():
		return fmt.Errorf("server: wait for an earlier Stop call: %w", ctx.Err())
	}
}

func (s *Server) stop(ctx context.Context) error {
	s.core.limiter.closed.Store(true)
	close(s.stopping)
	s.cfg.Backend.EndWaits()
	s.core.watches.close()
	s.grains.idle.wakeAll()
	s.mu.Lock()
	g, lis, h, httpLis, gauges := s.life.grpc, s.life.grpcLis, s.life.http, s.life.httpLis, s.life.gauges
	s.mu.Unlock()
	cut := s.core.limiter.drain(ctx)
	s.intercepting.stop()
	s.closeAll(ctx, g, lis, h, httpLis)
	for _, name := range gauges {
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
func (s *Server) closeAll(ctx context.Context, g *grpc.Server, lis *listener, h *http.Server, httpLis *listener) {
	ctx, cancel := context.WithTimeout(ctx, closeGrace)
	defer cancel()
	var closing sync.WaitGroup
	if g != nil {
		closing.Go(func() { stopGRPC(ctx, g, lis) })
		closing.Go(func() { s.stopFramed(ctx, lis) })
	}
	if h != nil {
		closing.Go(func() {
			if h.Shutdown(ctx) != nil {
				_ = h.Close()
			}
			httpLis.closeConns() // connections that h does not track yet
		})
	}
	closing.Wait()
	s.handlers.Wait()
	s.serving.Wait()
}

// stopGRPC stops g gracefully until ctx ends, and then by force.
func stopGRPC(ctx context.Context, g *grpc.Server, lis *listener) {
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		g.GracefulStop()
	}()
	select {
	case <-gone:
	case <-ctx.Done():
		lis.closeConns()
		g.Stop()
		<-gone
	}
}

// stopFramed waits for the streams on dedicated connections, each of which ends once it has no
// operation in flight. Streams that are still open when ctx ends are aborted.
func (s *Server) stopFramed(ctx context.Context, lis *listener) {
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		s.framed.Wait()
	}()
	select {
	case <-gone:
	case <-ctx.Done():
		lis.closeConns()
		<-gone
	}
}
