package web

import (
	"context"
	"net/http"
	"strings"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/observe/exposition"
	"github.com/quern-io/quern/internal/security/access"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/listen"
)

// Site describes the node's own HTTP listener.
type Site struct {
	Addr    string   // as configured
	Bound   string   // as the operating system reports it
	Names   []string // the node's other host names, with or without a port
	Origins []string // the result of ParseOrigins

	// Ready answers /readyz, and Activity supplies the console; see server.Backend.
	Ready    func(prober string) error
	Activity func(context.Context) (*quernv1.MaintenanceServiceActivityResponse, error)
}

// Site returns the handler for the node's own listener.
func (rt *Routes) Site(s *Site) http.Handler {
	rt.addConsole(s)
	rt.mux.Handle("GET /metrics", rt.needs(access.Metrics, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		var samples strings.Builder
		rt.cfg.Control.Metrics.WritePrometheus(&samples)
		metrics.WriteProcessMetrics(&samples)
		_, _ = w.Write(exposition.Page(samples.String())) // fails only if the scraper has left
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
		if refused := rt.checkConn(r); refused != nil {
			w.Header().Set("Connection", "close") // the body stays unread
			writeError(w, r, refused)
			return
		}
		checked.ServeHTTP(w, rt.cfg.Control.WithHeaders(r))
	})
}

// checkConn returns an error if a request lacks the TLS or the certificate that the node requires.
//
// Probes need neither: they carry no secrets, and an orchestrator can then use the same configuration for
// secured and open nodes. A scrape needs no certificate. Without a token, it needs no TLS either if there is
// an access file, which then decides whether everyone may read the metrics.
func (rt *Routes) checkConn(r *http.Request) *failure.Error {
	control, conn := rt.cfg.Control, listen.InfoOf(r.Context())
	switch {
	case isProbe(r), isScrape(r) && control.Access != nil && r.Header.Get("Authorization") == "":
		return nil
	case isScrape(r):
		return control.CheckTLS(conn)
	default:
		return control.CheckConn(conn)
	}
}

func isProbe(r *http.Request) bool { return gets(r, "/healthz") || gets(r, "/readyz") }

func isScrape(r *http.Request) bool { return gets(r, "/metrics") }

func gets(r *http.Request, path string) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.URL.Path == path
}
