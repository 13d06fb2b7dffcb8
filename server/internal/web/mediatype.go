package web

import (
	"mime"
	"net/http"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
)

// These are the content types of unary calls.
const (
	jsonType  = "application/json"
	utf8Type  = "application/json; charset=utf-8"
	protoType = "application/proto"
)

// errNoBatches refuses a batch that has passed a program's middleware as one request.
var errNoBatches = failure.New(failure.InvalidField,
	"this server takes no batches; send each call alone, or wrap the program's whole handler in quern.Batches")

// typed rejects a request with an explanatory error if the request is not a POST or has a content
// type that no protocol has. Any web page can send a body with no content type or a form
// content type to any address without a CORS preflight, so JSON must be declared explicitly.
func typed(service http.Handler) http.Handler {
	refused := failure.New(failure.InvalidField,
		"call methods with POST, a JSON object in UTF-8 as the body, and the header Content-Type: application/json "+
			"(curl -H 'Content-Type: application/json' -d '{…}'); another charset is not supported, and a missing or different content type is rejected because any web page could send such a request; "+
			"to follow a feed or watch a read method, use GET with the header Accept: "+eventsType)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodPost:
			if w.Header().Get("Allow") == "" {
				w.Header().Set("Allow", http.MethodPost)
			}
			writeError(withStatus{w, http.StatusMethodNotAllowed}, r, refused)
		case isBatch(r):
			writeError(withStatus{w, http.StatusUnsupportedMediaType}, r, errNoBatches)
		case !served(r.Header):
			w.Header().Set("Accept-Post", jsonType)
			writeError(withStatus{w, http.StatusUnsupportedMediaType}, r, refused)
		default:
			service.ServeHTTP(w, r)
		}
	})
}

// served reports whether some protocol serves a request with these headers. None has parameters of JSON but
// charset=utf-8, so served removes them from the header. Package textfile refuses UTF-16 without a byte order mark.
func served(h http.Header) bool {
	header := first(h, "Content-Type")
	if header == jsonType || header == protoType {
		return true
	}
	kind, parameters, err := mime.ParseMediaType(header)
	if err != nil {
		return false
	}
	if kind != jsonType {
		return isRPCType(kind)
	}
	charset := strings.ToLower(parameters["charset"])
	if charset != "utf-8" || len(parameters) > 1 {
		h.Set("Content-Type", jsonType)
	}
	return slices.Contains([]string{"", "utf-8", "us-ascii", "utf-16", "utf-16le", "utf-16be"}, charset)
}

// unaryType returns the usual spelling of the content type of a request that has passed served, or "" if the request is not unary.
func unaryType(h http.Header) string {
	header := first(h, "Content-Type")
	if header == jsonType || header == utf8Type || header == protoType {
		return header
	}
	kind, parameters, _ := mime.ParseMediaType(header)
	switch {
	case kind == jsonType:
		return utf8Type
	case kind == protoType && len(parameters) == 0:
		return protoType
	default:
		return ""
	}
}

// isRPCType reports whether a media type is one that only clients of Connect and gRPC send.
func isRPCType(mediaType string) bool {
	return mediaType == protoType || strings.HasPrefix(mediaType, "application/connect+") || strings.HasPrefix(mediaType, "application/grpc")
}

// withStatus overrides the status code of a response.
type withStatus struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (w withStatus) WriteHeader(int) { w.ResponseWriter.WriteHeader(w.status) }
