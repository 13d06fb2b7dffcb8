package web

import (
	"encoding/json"
	"net/http"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/server/internal/listen"
)

var errSignature = failure.New(failure.Denied, "the signature of the request is not valid")

// ServeWebhook is like ServeJSON for a request from another system. It decodes the body only if verify
// accepts it. The signature takes the place of the checks of the origin and of the content type.
func ServeWebhook(w http.ResponseWriter, r *http.Request, memory *listen.Memory, verify func(body []byte) bool, in any, run func() (any, error)) {
	read := func(w http.ResponseWriter, r *http.Request) *failure.Error {
		if r.Method != http.MethodPost {
			return failure.New(failure.InvalidField, "the request must be a POST")
		}
		body, refused := readBody(w, r, maxJSONBytes)
		if refused != nil {
			return refused
		}
		if !verify(body) {
			return errSignature
		}
		if raw, ok := in.(*[]byte); ok {
			*raw = body
			return nil
		}
		if err := json.Unmarshal(body, in); err != nil {
			return unreadable(err)
		}
		return nil
	}
	serveRoute(w, r, memory, read, run)
}
