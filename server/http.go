package server

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strconv"

	"connectrpc.com/connect"
	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
)

// These are the header names in canonical form.
var (
	httpNode   = http.CanonicalHeaderKey(wire.HeaderNode)
	httpShard  = http.CanonicalHeaderKey(wire.HeaderShard)
	httpEpoch  = http.CanonicalHeaderKey(wire.HeaderEpoch)
	httpReason = http.CanonicalHeaderKey(wire.HeaderReason)
	httpCode   = http.CanonicalHeaderKey(wire.HeaderCode)
)

// compressFrom is the minimum size of a reply that is compressed for clients that accept
// compression. For smaller replies, compression costs more than it saves.
const compressFrom = 1024

// newHTTP builds the HTTP server for a listener that is bound to the given address.
func (s *Server) newHTTP(bound string) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	handler := s.counted(localOnly(bound, s.cfg.HTTP, s.crossOrigin(s.ownPages(s.bounded(s.routes())))))
	if s.cfg.TLS != nil {
		protocols.SetHTTP2(true)
		if !s.cfg.AllowPlaintext {
			handler = refusePlaintext(handler)
		}
	}
	return &http.Server{
		Handler:           handler,
		Protocols:         &protocols,
		ConnContext:       describeConn,
		ReadHeaderTimeout: s.cfg.HandshakeTimeout,
		ReadTimeout:       s.cfg.ReadTimeout,
		IdleTimeout:       s.cfg.IdleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: s.cfg.MaxStreams,
			SendPingTimeout:      s.cfg.KeepAlive,
			PingTimeout:          s.cfg.KeepAlive,
		},
		ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
	}
}

// connectOptions returns the options that all Connect handlers share.
func (s *Server) connectOptions() []connect.HandlerOption {
	options := []connect.HandlerOption{
		boundedGzip(s.cfg.MaxMessageBytes),
		connect.WithCompressMinBytes(compressFrom),
	}
	for _, codec := range jsonCodecs() {
		options = append(options, connect.WithCodec(codec))
	}
	return options
}

func (s *Server) routes() http.Handler {
	on, options := s.callers("http", connectTransport{}), s.connectOptions()
	mux := http.NewServeMux()
	for _, service := range services {
		for _, m := range service.methods {
			mux.Handle(m.method.Procedure, typed(m.http(on, options...)))
		}
	}
	for _, m := range liveMethods {
		mux.Handle(m.method.Procedure, typed(m.http(on, options...)))
	}
	mux.Handle("GET "+consolePath, s.newConsole())
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			http.NotFound(w, r)
			return
		}
		http.Redirect(w, r, consolePath, http.StatusFound)
	})
	mux.HandleFunc("GET "+openAPIPath, s.core.serveOpenAPI)
	mux.HandleFunc("GET /metrics", s.serveMetrics)
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		writeText(w, http.StatusOK, "ok")
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := s.ready(); err != nil {
			writeText(w, http.StatusServiceUnavailable, err.Error())
			return
		}
		writeText(w, http.StatusOK, "ok")
	})
	return newOwnKinds(on).before(mux, on(eventsMethod), options...)
}

func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	if s.refuseMetrics(w, r) {
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	s.cfg.Metrics.WritePrometheus(w)
	metrics.WriteProcessMetrics(w)
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	_, _ = io.WriteString(w, text+"\n")
}

// counted tracks running handlers so that Stop can wait for them, because http.Server does not
// wait for its handlers.
func (s *Server) counted(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.handlers.Add(1)
		defer s.handlers.Done()
		if s.core.access != nil {
			r = withAuthorization(r)
		}
		next.ServeHTTP(w, withClaims(r))
	})
}

// connectTransport implements transport for Connect, gRPC-Web and JSON.
type connectTransport struct{}

func (connectTransport) answered(ctx context.Context, o handles.Origin) {
	info, ok := connect.CallInfoForHandlerContext(ctx)
	if !ok {
		return
	}
	setOrigin(info.ResponseHeader(), o)
}

func setOrigin(h http.Header, o handles.Origin) {
	h[httpNode] = []string{o.Node}
	h[httpShard] = []string{strconv.FormatUint(uint64(o.Shard), 10)}
	h[httpEpoch] = []string{strconv.FormatUint(o.Epoch, 10)}
}

func (connectTransport) fail(ctx context.Context, e *failure.Error) error {
	if info, ok := connect.CallInfoForHandlerContext(ctx); ok {
		info.ResponseHeader()[httpReason] = []string{e.Reason.String()}
		setChallenge(info.ResponseHeader(), e)
		if refusal := string(e.Refusal()); refusal != "" {
			info.ResponseHeader()[httpCode] = []string{refusal}
		}
	}
	return connectError(e)
}

// connectFailure is like connectError, but also sets the reason header. connectFailure is used for
// errors that occur outside a call.
func connectFailure(e *failure.Error) *connect.Error {
	c := connectError(e)
	c.Meta()[httpReason] = []string{e.Reason.String()}
	setChallenge(c.Meta(), e)
	return c
}

// connectError converts a failure to a Connect error. Connect numbers its codes as gRPC does, and
// maps the codes to the HTTP statuses that package failure documents.
func connectError(e *failure.Error) *connect.Error {
	c := connect.NewError(connect.Code(e.Reason.Code()), errors.New(e.Message))
	for _, d := range wire.Details(e) {
		if detail, err := connect.NewErrorDetail(d); err == nil {
			c.AddDetail(detail)
		}
	}
	return c
}
