package web

import (
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/quern-io/quern/server/internal/openapi"
)

const openAPIPath = "/openapi.json"

// serveOpenAPI serves the document of the methods and feeds that the caller may use.
func (rt *Routes) serveOpenAPI(w http.ResponseWriter, r *http.Request) {
	site := openapi.Site{Prefix: pathPrefix(r), Bearer: rt.cfg.Control.Access != nil, Batches: r.Context().Value(batcherKey{}) != nil}
	document, err := openapi.Document(rt.cfg.Control.VisibleAPIs(r.Context(), rt.cfg.APIs), site)
	if err != nil {
		writeText(w, http.StatusInternalServerError, err.Error())
		return
	}
	h := w.Header()
	h.Set("Content-Type", jsonType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache, private")
	_, _ = w.Write(document)
}

// pathPrefix returns the prefix that a proxy and the program's router have removed from the path of a
// request for the OpenAPI document. The result does not end with a slash.
func pathPrefix(r *http.Request) string {
	mount := ""
	if sent, err := url.ParseRequestURI(r.RequestURI); err == nil {
		mount = path.Dir(sent.Path)
	}
	prefixes := []string{"/"} // each proxy appends its prefix to the header's list
	for p := range strings.SplitSeq(strings.Join(r.Header.Values("X-Forwarded-Prefix"), ","), ",") {
		p = strings.TrimSpace(p)
		if decoded, err := url.PathUnescape(p); err == nil {
			p = decoded
		}
		prefixes = append(prefixes, p)
	}
	prefix := url.URL{Path: path.Join(append(prefixes, mount)...)}
	return strings.TrimSuffix(prefix.EscapedPath(), "/")
}
