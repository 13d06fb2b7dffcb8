package web

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strings"
	"sync"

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
	tooLarge := admit.TooLarge(rt.cfg.MaxMessageBytes)
	overrun := connectFailure(tooLarge)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limit := int64(rt.cfg.MaxMessageBytes)
		if t := first(r.Header, "Content-Type"); strings.HasPrefix(t, "application/grpc") || strings.HasPrefix(t, "application/connect+") {
			limit += envelopeBytes
		}
		if r.ContentLength > limit {
			w.Header().Set("Connection", "close") // the body stays unread
			writeError(w, r, tooLarge)
			return
		}
		if r.ContentLength < 0 {
			r.Body = &boundedBody{ReadCloser: r.Body, remaining: limit, err: overrun}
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

// gunzips makes the decompressors of requests, which fail with LIMIT if a message exceeds the limit.
type gunzips struct {
	limit    int64
	tooLarge error
	unused   sync.Pool // of connect.Decompressor
}

func newGunzips(limit int) *gunzips {
	return &gunzips{limit: int64(limit), tooLarge: connectFailure(admit.TooLarge(limit))}
}

func (g *gunzips) create() connect.Decompressor {
	d := &boundedGunzip{limit: g.limit}
	d.ReadCloser, d.err = &d.reader, g.tooLarge
	return d
}

// decompress returns the request of a unary call.
func (g *gunzips) decompress(zipped []byte) ([]byte, error) {
	d, ok := g.unused.Get().(connect.Decompressor)
	if !ok {
		d = g.create()
	}
	source := bytes.NewReader(zipped)
	defer func() {
		source.Reset(nil)
		g.unused.Put(d)
	}()
	if err := d.Reset(source); err != nil {
		return nil, protocolError(connect.CodeInvalidArgument, "get decompressor: %w", err)
	}
	plain, err := io.ReadAll(d)
	if err != nil && failureIn(err) == nil {
		err = protocolError(connect.CodeInvalidArgument, "decompress: %w", err)
	}
	return plain, err
}

var unusedCompressors sync.Pool // of connect.Compressor

// compress returns the reply of a unary call in gzip.
func compress(reply []byte) []byte {
	z, ok := unusedCompressors.Get().(connect.Compressor)
	if !ok {
		z = newCompressor()
	}
	var zipped bytes.Buffer
	z.Reset(&zipped)
	_, _ = z.Write(reply) // a buffer does not fail
	_ = z.Close()
	z.Reset(io.Discard)
	unusedCompressors.Put(z)
	return zipped.Bytes()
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
