package web

import (
	"context"
	"net/http"
	"slices"
	"sync"

	"connectrpc.com/connect"

	"github.com/quern-io/quern/server/internal/admit"
)

// callInfo is the context of a unary call. A program's interceptors can reach the call's headers and its peer through
// connect.CallInfoForHandlerContext, as they can with the protocols that Connect serves.
type callInfo struct {
	context.Context
	connect.CallInfo // is nil, and only supplies the interface's unexported method

	request         *http.Request
	contentType     string
	completed       sync.Once   // adds the request headers that Connect would add
	header, trailer http.Header // nil until an interceptor asks for them
}

// callInfoKey is the context key under which Connect looks for the CallInfo of a handler.
var callInfoKey = admit.ContextKey(func(ctx context.Context) { connect.CallInfoForHandlerContext(ctx) })

// Value implements context.Context.
func (c *callInfo) Value(key any) any {
	if key == callInfoKey {
		return c
	}
	return c.Context.Value(key)
}

// Spec implements connect.CallInfo.
func (c *callInfo) Spec() connect.Spec {
	return connect.Spec{StreamType: connect.StreamTypeUnary, Procedure: c.request.URL.Path}
}

// Peer implements connect.CallInfo.
func (c *callInfo) Peer() connect.Peer {
	return connect.Peer{Addr: c.request.RemoteAddr, Protocol: connect.ProtocolConnect, Query: c.request.URL.Query()}
}

// HTTPMethod implements connect.CallInfo.
func (c *callInfo) HTTPMethod() string { return c.request.Method }

// RequestHeader implements connect.CallInfo.
func (c *callInfo) RequestHeader() http.Header {
	c.completed.Do(func() {
		c.request.Header.Set("Content-Type", c.contentType)
		c.request.Header.Set("Host", c.request.Host)
	})
	return c.request.Header
}

// ResponseHeader implements connect.CallInfo.
func (c *callInfo) ResponseHeader() http.Header {
	if c.header == nil {
		c.header = make(http.Header)
	}
	return c.header
}

// ResponseTrailer implements connect.CallInfo.
func (c *callInfo) ResponseTrailer() http.Header {
	if c.trailer == nil {
		c.trailer = make(http.Header)
	}
	return c.trailer
}

// protocolHeaders are the headers that an interceptor cannot set.
var protocolHeaders = []string{
	"Accept-Encoding", "Content-Encoding", "Content-Length", "Content-Type", "Date", "Host", "Trailer", "User-Agent",
	"Connect-Accept-Encoding", "Connect-Content-Encoding", httpTimeout, httpVersion,
	"Grpc-Accept-Encoding", "Grpc-Encoding", "Grpc-Message", "Grpc-Status", "Grpc-Status-Details-Bin", "Grpc-Timeout",
}

// addHeaders adds what interceptors have set to the headers of the response. The unary protocol sends trailers there too.
func (c *callInfo) addHeaders(to http.Header) {
	add := func(prefix string, from http.Header) {
		for name, values := range from {
			if !slices.Contains(protocolHeaders, name) {
				to[prefix+name] = append(to[prefix+name], values...)
			}
		}
	}
	add("", c.header)
	add("Trailer-", c.trailer)
}
