package server

import (
	"context"
	"crypto/tls"
	"slices"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
)

// connInfo describes a connection and the identity that its client has proven. It is immutable.
type connInfo struct {
	credentials.CommonAuthInfo

	transport string // grpc, http or frames
	tls       bool
	// names holds the DNS names of the verified client certificate, or the common name if the
	// certificate has no DNS names. The field is nil if there is no certificate.
	names []string
	// user holds only the first of the names, which is the client's user if the node has no access
	// file. The field is nil if there is no such name.
	user *callinfo.Info
}

// AuthType implements credentials.AuthInfo.
func (i *connInfo) AuthType() string {
	if i.tls {
		return "tls"
	}
	return "insecure"
}

// These values describe plaintext connections, which prove no identity.
var (
	plainGRPC   = newConnInfo("grpc", nil)
	plainHTTP   = newConnInfo("http", nil)
	plainFrames = newConnInfo("frames", nil)
)

// newConnInfo describes a connection after its handshake. state is nil for a plaintext connection.
func newConnInfo(transport string, state *tls.ConnectionState) *connInfo {
	i := &connInfo{transport: transport, tls: state != nil}
	i.SecurityLevel = credentials.NoSecurity
	if state == nil {
		return i
	}
	i.SecurityLevel = credentials.PrivacyAndIntegrity
	if len(state.VerifiedChains) == 0 {
		return i
	}
	leaf := state.VerifiedChains[0][0]
	if i.names = slices.Clone(leaf.DNSNames); len(i.names) == 0 && leaf.Subject.CommonName != "" {
		i.names = []string{leaf.Subject.CommonName}
	}
	if user := new(callinfo.Info); len(i.names) > 0 {
		if user.SetUser(i.names[0]); user.User != "" {
			i.user = user
		}
	}
	return i
}

// connInfoKey is the context key for a connection's connInfo. gRPC connections store the connInfo
// in their peer's AuthInfo instead.
type connInfoKey struct{}

func withConnInfo(ctx context.Context, i *connInfo) context.Context {
	return context.WithValue(ctx, connInfoKey{}, i)
}

// connInfoOf returns the connInfo from the context of a call, watch or stream. It never returns
// nil.
func connInfoOf(ctx context.Context) *connInfo {
	if i, ok := ctx.Value(connInfoKey{}).(*connInfo); ok {
		return i
	}
	if p, ok := peer.FromContext(ctx); ok {
		if i, ok := p.AuthInfo.(*connInfo); ok {
			return i
		}
	}
	return plainGRPC
}

// errNotNode returns the error for a client that acts as a node without proving that it is a node.
func (c *core) errNotNode() *failure.Error {
	return failure.New(failure.Denied, "only nodes of this cluster may make this request: a certificate for %s is required", c.nodeName)
}

// fromNode reports whether the client of a connection may act as a node of this cluster. A client
// with a node certificate may always act as a node. A plaintext client cannot prove that it is a
// node, so it may act as a node only if the server accepts plaintext and enforces no access rules.
func (c *core) fromNode(ctx context.Context) bool {
	i := connInfoOf(ctx)
	if c.nodeName != "" && slices.Contains(i.names, c.nodeName) {
		return true
	}
	return !c.access.Enforced() && (c.nodeName == "" || !i.tls && c.plaintext)
}
