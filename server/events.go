package server

import (
	"net/http"
	"strings"
)

// eventsType is the media type of server-sent events.
const eventsType = "text/event-stream"

// wantsEvents reports whether a request asks for server-sent events.
func wantsEvents(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.Contains(strings.ToLower(strings.Join(r.Header.Values("Accept"), ",")), eventsType)
}
