package admit

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/server/internal/listen"
)

// This file determines the caller and the metadata of unary calls and watches. Nothing in such a
// request can name a user or a grain, because nodes forward operations only on streams; see
// package stream.

// withInfo returns a context that holds the caller and the metadata of a call or a watch. The user is
// the one that the access check or the program's own middleware has put into ctx. Without an access
// file, it may also come from the client's certificate.
func (c *Control) withInfo(ctx context.Context) (context.Context, *failure.Error) {
	trusted := callinfo.From(ctx)
	info, _ := ctx.Value(claimsKey{}).(*callinfo.Info)
	if info == nil {
		info = claimsOf(IncomingMetadata(ctx))
	}
	if trusted == nil && c.Access == nil && c.NodeName != "" {
		info = WithUser(info, listen.InfoOf(ctx).User)
	}
	if info == nil {
		return ctx, trusted.Err()
	}
	if trusted != nil {
		both := info.Copy()
		both.Overlay(trusted)
		both.SetClient(trusted)
		info = &both
	}
	return callinfo.With(ctx, info), info.Err()
}

// WithUser combines a client's claims with an Info that holds only the client's user. Either may be
// nil.
func WithUser(claims, user *callinfo.Info) *callinfo.Info {
	switch {
	case claims == nil:
		return user
	case user == nil:
		return claims
	}
	both := claims.Copy()
	both.SetClient(user)
	return &both
}

// claimsKey is the context key for the claims in the headers of an HTTP request.
type claimsKey struct{}

// WithHeaders stores the credential and the claims in a request's headers in its context, where the
// checks of this package find them.
func (c *Control) WithHeaders(r *http.Request) *http.Request {
	if c.Access != nil {
		r = r.WithContext(context.WithValue(r.Context(), authorizationKey{}, r.Header.Values("Authorization")))
	}
	if claims := claimsOf(r.Header); claims != nil {
		return r.WithContext(context.WithValue(r.Context(), claimsKey{}, claims))
	}
	return r
}

// claimsOf returns the metadata and the trace context in HTTP headers or gRPC metadata. If there are
// none, it returns nil and does not allocate.
func claimsOf(headers map[string][]string) *callinfo.Info {
	const prefix = len(wire.HeaderMetaPrefix)
	var (
		claims        callinfo.Info
		parent, state string
	)
	for name, values := range headers {
		switch {
		case len(name) >= prefix && strings.EqualFold(name[:prefix], wire.HeaderMetaPrefix):
			claims.SetMeta(name[prefix:], strings.Join(values, ","))
		case strings.EqualFold(name, wire.HeaderTraceParent) && len(values) == 1:
			parent = values[0]
		case strings.EqualFold(name, wire.HeaderTraceState):
			state = strings.Join(values, ",")
		case name == wire.HeaderInfo:
			decoded, refused := callinfo.Decode([]byte(strings.Join(values, "")))
			claims.Fail(refused)
			claims.Overlay(decoded.Claims())
		}
	}
	if parent != "" {
		claims.SetTrace(parent, state)
	}
	if claims.OrNil() == nil {
		return nil
	}
	return new(claims)
}

// IncomingMetadata returns the metadata of a gRPC call, which must not be modified. Package metadata
// can list the names only in a copy, and making that copy would add several allocations to each call.
func IncomingMetadata(ctx context.Context) metadata.MD {
	md, _ := ctx.Value(incomingKey).(metadata.MD)
	return md
}

// incomingKey is the context key under which package metadata stores the metadata of a call.
var incomingKey = ContextKey(func(ctx context.Context) { metadata.ValueFromIncomingContext(ctx, "") })

// ContextKey returns the key that another package's function looks up in its context.
func ContextKey(lookUp func(context.Context)) any {
	recorder := &keyRecorder{Context: context.Background()}
	lookUp(recorder)
	return recorder.key
}

// keyRecorder is a context that records the key of the last lookup.
type keyRecorder struct {
	context.Context

	key any
}

// Value implements context.Context.
func (r *keyRecorder) Value(key any) any {
	r.key = key
	return nil
}
