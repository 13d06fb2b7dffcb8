package web

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/listen"
)

// This file turns the elements of a batch into requests, and their responses into lines of JSON.

// call is an element of a batch.
type call struct {
	Key            string          `json:"key"`
	IdempotencyKey string          `json:"idempotencyKey"`
	Request        json.RawMessage `json:"request"`
}

// readCalls reads the body of a batch.
func readCalls(w http.ResponseWriter, body *requestBody) ([]call, *failure.Error) {
	if body.request.Header.Get(wire.HeaderIdempotencyKey) != "" {
		return nil, failure.New(failure.InvalidField, "a batch has no header Idempotency-Key; give each call its own idempotencyKey")
	}
	if refused := body.read(w); refused != nil {
		return nil, refused
	}
	text, refused := body.text()
	if refused != nil {
		return nil, refused
	}
	calls, err := decodeCalls(text)
	switch {
	case err != nil:
		return nil, failure.New(failure.InvalidField, `a batch must be [{"key":…,"idempotencyKey":…,"request":…},…]: %.200v`, err.Error())
	case len(calls) == 0:
		return nil, failure.New(failure.InvalidField, "the batch has no calls")
	case len(calls) > wire.MaxHTTPCalls:
		return nil, failure.New(failure.Limit, "too many calls in a batch: limit %d", wire.MaxHTTPCalls)
	default:
		return calls, nil
	}
}

// decodeCalls stops at the first call beyond the limit, because tiny calls take more memory than their JSON. The requests
// refer to the body.
func decodeCalls(body []byte) ([]call, error) {
	// A call with invalid text fails alone; see call.check.
	in := newTokens(body, jsontext.AllowInvalidUTF8(true))
	in.anyCase = true
	if in.PeekKind() != '[' {
		return nil, errors.New("the body is not an array")
	}
	calls := make([]call, 0, min(bytes.Count(body, []byte(`"key"`)), wire.MaxHTTPCalls))
	err := in.array(func() error {
		calls = append(calls, call{})
		if len(calls) > wire.MaxHTTPCalls {
			return errEnough
		}
		if err := calls[len(calls)-1].read(in); err != nil {
			return fmt.Errorf("call %d: %w", len(calls)-1, err)
		}
		return nil
	})
	switch {
	case errors.Is(err, errEnough):
		return calls, nil
	case err == nil && !in.atEnd():
		return nil, errors.New("the array is followed by more text")
	default:
		return calls, err
	}
}

var errEnough = errors.New("too many calls")

// read refuses an unknown member, because a misspelled idempotency key would let a retry be applied twice.
func (c *call) read(in *tokens) error {
	return in.object([]string{"key", "idempotencyKey", "request"}, func(name string) (err error) {
		switch name {
		case "key":
			return in.text(&c.Key)
		case "idempotencyKey":
			return in.idempotencyKey(&c.IdempotencyKey)
		default:
			c.Request, err = in.raw()
			return err
		}
	})
}

// check refuses the keys that could differ from those of the same call if it is repeated alone.
func (c *call) check() *failure.Error {
	if strings.ContainsRune(c.Key, utf8.RuneError) {
		return failure.New(failure.InvalidKey, "a key in a batch cannot have U+FFFD, which also stands for invalid text; send this call alone")
	}
	unprintable := func(r rune) bool { return r < ' ' || r > '~' }
	if strings.ContainsFunc(c.IdempotencyKey, unprintable) || strings.TrimSpace(c.IdempotencyKey) != c.IdempotencyKey {
		return failure.New(failure.InvalidField, "an idempotency key in a batch must be printable ASCII, without a space at either end")
	}
	return nil
}

// callBody is the body of the request for a call in a batch.
type callBody struct {
	bytes.Reader

	json []byte
}

// Close implements io.Closer.
func (*callBody) Close() error { return nil }

// unreadCall returns the body of a call in a batch, or nil if the request is none or a middleware has read it.
func unreadCall(r *http.Request) *callBody {
	if body, inBatch := r.Body.(*callBody); inBatch && body.Len() == len(body.json) {
		return body
	}
	return nil
}

// request returns the request with which a client would make the call alone. If the batch names a key too,
// the request has two, and is refused for that.
func (c *call) request(batch *http.Request) *http.Request {
	r := batch.Clone(batch.Context())
	r.URL.RawQuery = "key=" + url.QueryEscape(c.Key)
	if batch.URL.RawQuery != "" {
		r.URL.RawQuery += "&" + batch.URL.RawQuery
	}
	path, _, _ := strings.Cut(batch.RequestURI, "?")
	r.RequestURI = path + "?" + r.URL.RawQuery
	r.Form, r.PostForm = nil, nil

	body := &callBody{json: c.Request}
	body.Reset(c.Request)
	r.Body = body
	r.ContentLength = int64(len(c.Request))
	r.TransferEncoding = nil
	r.Header.Set("Content-Length", strconv.Itoa(len(c.Request)))
	r.Header.Set("Content-Type", jsonType)
	r.Header.Del("Accept-Encoding")
	r.Header.Del("Content-Encoding")
	r.Header.Del("Expect")
	if c.IdempotencyKey != "" {
		r.Header.Set(wire.HeaderIdempotencyKey, c.IdempotencyKey)
	}
	return r
}

// resultHeaders are the headers of a response that its line repeats.
var resultHeaders = []string{"Retry-After", "Location", httpCookies}

// result is the http.ResponseWriter of a call. It has no method Flush, so that a stream ends instead of
// filling it. It belongs to the call's goroutine until the call has finished.
type result struct {
	index  int // of the call in its batch
	header http.Header
	status int
	body   []byte

	outflow *listen.Outflow // of the batch
	held    int64
	// dropped is set if there was no memory for the body.
	dropped *failure.Error
}

// Header implements http.ResponseWriter.
func (res *result) Header() http.Header {
	if res.header == nil {
		res.header = http.Header{}
	}
	return res.header
}

// WriteHeader implements http.ResponseWriter.
func (res *result) WriteHeader(status int) {
	if res.status == 0 && status >= http.StatusOK {
		res.status = status
	}
}

// Write implements http.ResponseWriter.
func (res *result) Write(p []byte) (int, error) {
	res.WriteHeader(http.StatusOK)
	if size := len(res.body) + len(p); size > listen.SmallReply && res.dropped == nil {
		needed := bodyCopies*size - int(res.held)
		res.dropped = res.outflow.CheckAdd(needed)
		if res.dropped == nil {
			res.held += res.outflow.Add(needed)
		}
	}
	if res.dropped != nil {
		return 0, res.dropped
	}
	res.body = append(res.body, p...)
	return len(p), nil
}

// adopt writes a whole reply, and takes over the memory that has been reserved for it.
func (res *result) adopt(reply []byte, held int64) {
	res.held = held
	_, _ = res.Write(reply) // the batcher reports a reply that it has dropped
}

// reset discards the response, and frees its memory. It keeps the headers.
func (res *result) reset() {
	res.outflow.Release(res.held)
	*res = result{index: res.index, header: res.header, outflow: res.outflow}
}

// writeLine writes the line of a call that has finished. A body that is JSON comes last, so
// that a client can cut it out without decoding its numbers.
func (res *result) writeLine(line *bytes.Buffer) {
	line.Grow(len(res.body) + 64)
	numbers := strconv.AppendInt(append(line.AvailableBuffer(), `{"call":`...), int64(res.index), 10)
	numbers = strconv.AppendInt(append(numbers, `,"status":`...), int64(cmp.Or(res.status, http.StatusOK)), 10)
	line.Write(numbers)
	var headers map[string]string
	for _, name := range resultHeaders {
		if values := res.header[name]; len(values) > 0 && values[0] != "" {
			if headers == nil {
				headers = make(map[string]string)
			}
			headers[name] = values[0]
		}
	}
	if len(headers) > 0 {
		encoded, _ := json.Marshal(headers) // has only strings
		fmt.Fprintf(line, `,"headers":%s`, encoded)
	}
	head := line.Len()
	line.WriteString(`,"body":`)
	if err := json.Compact(line, res.body); err != nil {
		text, _ := json.Marshal(string(res.body)) // is a string
		line.Truncate(head)
		fmt.Fprintf(line, `,"text":%s`, text)
	}
	line.WriteString("}\n")
}
