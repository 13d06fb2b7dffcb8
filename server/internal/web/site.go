package web

import (
	"context"
	"net/http"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/security/access"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// Site describes the node's own HTTP listener.
type Site struct {
	Addr    string   // as configured
	Bound   string   // as the operating system reports it
	Names   []string // the node's other host names, with or without a port
	Origins []string // the result of ParseOrigins
	TLSOnly bool

	// Ready answers /readyz, and Activity supplies the console; see server.Backend.
	Ready    func(prober string) error
	Activity func(context.Context, *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error)
}

// Site returns the handler for the node's own listener.
func (rt *Routes) Site(s *Site) http.Handler {
	rt.addConsole(s)
	rt.mux.Handle("GET /metrics", rt.needs(access.Metrics, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		rt.cfg.Control.Metrics.WritePrometheus(w)
		metrics.WriteProcessMetrics(w)
	}))
	rt.mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		writeText(w, http.StatusOK, "ok")
	})
	rt.mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		if err := s.Ready(r.RemoteAddr); err != nil {
			writeText(w, http.StatusServiceUnavailable, err.Error())
			return
		}
		writeText(w, http.StatusOK, "ok")
	})
	routes := rt.bounded(rt.counted(0, rt.ownKinds(rt.mux)))
	batches := &batcher{next: routes, own: rt.calls, memory: rt.cfg.Control.Memory, maxBytes: rt.cfg.MaxMessageBytes}
	checked := localOnly(s.Bound, s.Addr, s.crossOrigin(rt, s.ownPages(rt, batches)))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.TLSOnly && r.TLS == nil && !isProbe(r) {
			w.Header().Set("Connection", "close") // the body stays unread
			writeError(w, r, connectFailure(admit.ErrPlaintext))
			return
		}
		checked.ServeHTTP(w, rt.cfg.Control.WithHeaders(r))
	})
}

// isProbe reports whether a request is a health probe. Probes need no TLS: they carry no secrets, and an
// orchestrator can then use the same configuration for nodes with and without TLS.
func isProbe(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && (r.URL.Path == "/healthz" || r.URL.Path == "/readyz")
}
