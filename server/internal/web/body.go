package web

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"reflect"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/values/plan"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// A request's body becomes a value in three steps: it is decompressed, package textfile converts it to UTF-8, and
// package plan decodes it. This file takes these steps for batches, a program's own routes and webhooks. For a method,
// unary.go takes the first, and the grain's owner the last.

// errBodyGone refuses a request that would otherwise pass for an empty one.
var errBodyGone = failure.New(failure.InvalidField, "a middleware has read the body of the request; it must put the bytes back into r.Body")

// requestBody is the body of a request that withMemory has admitted. Its user must call release.
type requestBody struct {
	request  *http.Request
	memory   *listen.Memory // may be nil
	maxBytes int            // before and after decompression

	raw   []byte // as it was sent
	taken int64  // the memory of the decompressed bytes
}

// read reads the bytes, and leaves them in the request too.
func (b *requestBody) read(w http.ResponseWriter) (refused *failure.Error) {
	b.raw, refused = readAll(w, b.request.Body, b.maxBytes)
	b.rewind()
	return refused
}

// rewind lets the program read the body from the request, for example as a form.
func (b *requestBody) rewind() { b.request.Body = io.NopCloser(bytes.NewReader(b.raw)) }

func (b *requestBody) release() { b.memory.Release(b.taken) }

// text returns the bytes that have been read as UTF-8, without white space at either end.
func (b *requestBody) text() ([]byte, *failure.Error) {
	if len(b.raw) == 0 && b.request.ContentLength > 0 {
		return nil, errBodyGone
	}
	plain, refused := b.decompress()
	if refused != nil {
		return nil, refused
	}
	text, err := textfile.UTF8(plain)
	if err != nil {
		return nil, unreadable(err)
	}
	return bytes.TrimSpace(text), nil
}

func (b *requestBody) decompress() ([]byte, *failure.Error) {
	encoding := strings.ToLower(b.request.Header.Get("Content-Encoding"))
	switch {
	case encoding == "", encoding == "identity", len(b.raw) == 0:
		return b.raw, nil
	case encoding != "gzip" && encoding != "x-gzip":
		return nil, failure.New(failure.InvalidField, "the request has the Content-Encoding %.40q, but can be compressed only with gzip", encoding)
	}
	unzipped, err := gzip.NewReader(bytes.NewReader(b.raw))
	if err != nil {
		return nil, failure.New(failure.InvalidField, "the request has the Content-Encoding gzip, but is not in that format (%v); a middleware that decompresses it must remove the header", err)
	}
	counted := &countedBody{ReadCloser: unzipped, memory: b.memory, use: listen.Call}
	plain, refused := readAll(nil, counted, b.maxBytes)
	b.taken += bodyCopies * counted.size
	return plain, refused
}

// readAll reads up to maxBytes. If there are more and w is not nil, the connection is closed after the response.
func readAll(w http.ResponseWriter, from io.ReadCloser, maxBytes int) ([]byte, *failure.Error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, from, int64(maxBytes)))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, admit.TooLarge(maxBytes)
	}
	if counted, ok := from.(*countedBody); ok && counted.refused != nil {
		return nil, counted.refused
	}
	if err != nil {
		return nil, unreadable(err)
	}
	return body, nil
}

func unreadable(err error) *failure.Error {
	return failure.New(failure.InvalidField, "cannot read the request: %.300v", err.Error())
}

// decodeValue decodes JSON into a pointer, like the request of a method.
func decodeValue(text []byte, into any) *failure.Error {
	target := reflect.ValueOf(into)
	p := plan.Of(target.Type().Elem())
	switch {
	case len(text) > 0:
	case p.HasData():
		return unreadable(errors.New("it is empty; send it as JSON, even if it is the zero value, such as {}"))
	default:
		return nil
	}
	if err := p.DecodeBare(text, target.UnsafePointer(), plan.Strict); err != nil {
		return unreadable(err)
	}
	return nil
}

// decodeForeign is like decodeValue, for a sender that cannot be asked to change its JSON. Of the mistakes in a request, it
// refuses only null for a number.
func decodeForeign(text []byte, into any) *failure.Error {
	target := reflect.ValueOf(into)
	p := plan.Of(target.Type().Elem())
	err := p.DecodeBare(text, target.UnsafePointer(), plan.Lenient)
	if err == nil && bytes.Contains(text, []byte("null")) {
		err = plan.NullError(p.FindGap(text, nil, plan.Gap.IsNullNumber))
	}
	if err != nil {
		return unreadable(err)
	}
	return nil
}
