package web

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"regexp"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/server/internal/admit"
)

// maxJSONBytes limits the request of a program's own route.
const maxJSONBytes = 1 << 20

// position matches the prefix with which a transaction names the call that was refused.
var position = regexp.MustCompile(`^operations\[\d+\]: `)

// ServeJSON serves a request to a program's own route. It decodes the body into the pointer in, calls run,
// and sends the reply or the error in the same form as a method's.
func ServeJSON(w http.ResponseWriter, r *http.Request, in any, run func() (any, error)) {
	reply, err := runJSON(w, r, in, run)
	if err == nil {
		w.Header().Set("Content-Type", jsonType)
		_, _ = w.Write(reply) // fails only if the client has gone
		return
	}
	e, ok := errors.AsType[*failure.Error](err)
	if refusal, bare := errors.AsType[failure.Refusal](err); !ok && bare {
		e = refusal.Refuse("")
	} else if !ok {
		slog.ErrorContext(r.Context(), "a route has failed", slog.String("route", r.Pattern), slog.Any("err", err)) //nolint:sloglint // a route has no node
		e = failure.New(failure.Internal, "the request has failed; the cause is in the server's log")
	}
	refusal := string(e.Refusal())
	if refusal == "" {
		writeError(w, r, connectFailure(e))
		return
	}
	shown := *e // pages show the message to people, who know nothing of a transaction's calls
	shown.Message = cmp.Or(position.ReplaceAllString(e.Message, ""), refusal)
	response := connectFailure(&shown)
	response.Meta()[httpCode] = []string{refusal}
	writeError(w, r, response)
}

func runJSON(w http.ResponseWriter, r *http.Request, in any, run func() (any, error)) ([]byte, error) {
	if isForged(r) {
		return nil, errForged
	}
	// A page of another origin can send this type only if the program has approved it with CORS.
	if mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); mediaType != jsonType || r.Method != http.MethodPost {
		return nil, failure.New(failure.InvalidField, "the request must be a POST with Content-Type: %s", jsonType)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxJSONBytes))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, admit.TooLarge(maxJSONBytes)
	}
	if err == nil {
		err = decodeStrictly(body, in)
	}
	if err != nil {
		return nil, failure.New(failure.InvalidField, "cannot read the request: %.200v", err.Error())
	}
	if r.Header.Get("Idempotency-Key") == "" { // all such requests would otherwise be retries of the first
		r.Header.Set("Idempotency-Key", rand.Text())
	}
	out, err := run()
	if err != nil {
		return nil, err
	}
	return json.Marshal(out)
}

// decodeStrictly decodes one JSON value that has no unknown fields. An empty body leaves the zero value.
func decodeStrictly(body []byte, into any) error {
	body = bytes.TrimSpace(bytes.TrimPrefix(body, []byte("\uFEFF")))
	if len(body) == 0 {
		return nil
	}
	values := json.NewDecoder(bytes.NewReader(body))
	values.DisallowUnknownFields()
	if err := values.Decode(into); err != nil {
		return err
	}
	if values.InputOffset() < int64(len(body)) {
		return errors.New("the JSON value is followed by more text")
	}
	return nil
}
