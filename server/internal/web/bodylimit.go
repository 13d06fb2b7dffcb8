package web

import (
	"compress/gzip"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	fastgzip "github.com/klauspost/compress/gzip"

	"github.com/quern-io/quern/server/internal/admit"
)

// The HTTP listener enforces the message size limit with its own code, before and after
// decompression. Connect's own limit is off, because Connect would read an oversized message to
// the end and return resource_exhausted, which clients treat as OVERLOADED and retry.

// envelopeBytes is the size of the message prefix in gRPC, gRPC-Web and Connect streams.
const envelopeBytes = 5

// bounded fails a request with LIMIT if the request's body exceeds the size limit for one message.
// No method on this listener accepts more than one message.
func (rt *Routes) bounded(next http.Handler) http.Handler {
	tooLarge := connectFailure(admit.TooLarge(rt.cfg.MaxMessageBytes))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limit := int64(rt.cfg.MaxMessageBytes)
		if t := r.Header.Get("Content-Type"); strings.HasPrefix(t, "application/grpc") || strings.HasPrefix(t, "application/connect+") {
			limit += envelopeBytes
		}
		if r.ContentLength > limit {
			w.Header().Set("Connection", "close") // the body stays unread
			writeError(w, r, tooLarge)
			return
		}
		if r.ContentLength < 0 {
			r.Body = &boundedBody{ReadCloser: r.Body, remaining: limit, err: tooLarge}
		}
		next.ServeHTTP(w, r)
	})
}

// boundedBody is a request body that fails with the error in its err field once the limit is
// exceeded. That error is a Connect error, which Connect passes to the client unchanged.
type boundedBody struct {
	io.ReadCloser
	remaining int64
	err       error
}

// Read implements io.Reader. It never returns a byte beyond the limit, because a caller that gets
// all the bytes it asked for may ignore the error.
func (b *boundedBody) Read(p []byte) (int, error) {
	if b.remaining < 0 {
		return 0, b.err
	}
	if int64(len(p))-1 > b.remaining {
		p = p[:b.remaining+1]
	}
	n, err := b.ReadCloser.Read(p)
	b.remaining -= int64(n)
	if b.remaining < 0 {
		return n - 1, b.err
	}
	return n, err
}

// boundedGzip replaces Connect's gzip decompressor with a decompressor that fails with LIMIT if a
// decompressed message exceeds the given limit in bytes.
func boundedGzip(limit int) connect.HandlerOption {
	tooLarge := connectFailure(admit.TooLarge(limit))
	return connect.WithCompression("gzip",
		func() connect.Decompressor {
			d := &boundedGunzip{limit: int64(limit)}
			d.ReadCloser, d.err = &d.reader, tooLarge
			return d
		},
		newCompressor)
}

// newCompressor returns a compressor for replies. The standard library's would take longer than everything else for a page.
func newCompressor() connect.Compressor {
	z, _ := fastgzip.NewWriterLevel(io.Discard, fastgzip.BestSpeed) // fails only for an invalid level
	return z
}

// boundedGunzip reads from its gzip.Reader through a boundedBody.
type boundedGunzip struct {
	boundedBody

	reader gzip.Reader
	limit  int64
}

// Reset implements connect.Decompressor.
func (d *boundedGunzip) Reset(compressed io.Reader) error {
	d.remaining = d.limit
	return d.reader.Reset(compressed)
}
