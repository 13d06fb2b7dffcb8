package web

import (
	"mime"
	"net/http"
	"strings"

	"github.com/quern-io/quern/internal/security/conceal"
)

// ownResponse is the writer of a route's function. It holds back what the function writes, because a function that
// then fails must not have acknowledged its request.
type ownResponse struct {
	http.ResponseWriter

	presetType string // the Content-Type that a middleware has set
	status     int    // 0 unless the function has chosen one
	body       []byte
	hasBody    bool
	sent       bool // nothing is held back any more
}

// WriteHeader implements http.ResponseWriter.
func (o *ownResponse) WriteHeader(status int) {
	if status < http.StatusOK {
		o.ResponseWriter.WriteHeader(status)
	} else if o.status == 0 && !o.hasBody {
		o.status = status
	}
}

// Write implements http.ResponseWriter.
func (o *ownResponse) Write(p []byte) (int, error) {
	o.hasBody = true
	if o.sent || len(o.body)+len(p) > maxJSONBytes {
		o.send()
		return o.ResponseWriter.Write(p)
	}
	o.body = append(o.body, p...)
	return len(p), nil
}

// Flush implements http.Flusher.
func (o *ownResponse) Flush() {
	o.send()
	flush(o.ResponseWriter)
}

// Unwrap returns the underlying writer, for use by http.ResponseController.
func (o *ownResponse) Unwrap() http.ResponseWriter { return o.ResponseWriter }

// send passes on what has been held back.
func (o *ownResponse) send() {
	if o.sent {
		return
	}
	o.sent = true
	if o.status != 0 {
		o.ResponseWriter.WriteHeader(o.status)
	}
	if len(o.body) > 0 {
		_, _ = o.ResponseWriter.Write(o.body) // fails only if the client has gone
	}
}

// finish completes the response of a function that has succeeded.
func (o *ownResponse) finish(reply any) (err error) {
	if o.hasBody {
		o.send()
		return nil
	}
	body, isVerbatim := o.verbatim(reply)
	if !isVerbatim {
		body, err = conceal.Marshal(reply)
		if err != nil {
			return err
		}
		o.Header().Set("Content-Type", jsonType)
	}
	o.send()
	_, _ = o.ResponseWriter.Write(body) // fails only if the client has gone
	return nil
}

// verbatim returns a reply as it is, if it is text and the function has set a content type other than JSON.
func (o *ownResponse) verbatim(reply any) (body []byte, ok bool) {
	chosen := o.Header().Get("Content-Type")
	if chosen == o.presetType {
		return nil, false
	}
	if mediaType, _, _ := mime.ParseMediaType(chosen); mediaType == "" || strings.HasSuffix(mediaType, "json") {
		return nil, false
	}
	if text, isString := reply.(string); isString {
		return []byte(text), true
	}
	body, ok = reply.([]byte)
	return body, ok
}
