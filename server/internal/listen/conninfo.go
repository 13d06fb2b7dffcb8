package listen

import (
	"context"
	"crypto/tls"
	"slices"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// Info describes a connection and the identity that its client has proven. It is immutable.
type Info struct {
	credentials.CommonAuthInfo

	Transport string // grpc, http or frames
	TLS       bool
	Certified bool // the client has presented a valid certificate
	// Names holds the DNS names of the verified client certificate, or the common name if the
	// certificate has no DNS names. The field is nil if there is no certificate.
	Names []string
	// User holds only the first of the names, which is the client's user if the node has no access
	// file. The field is nil if there is no such name.
	User *callinfo.Info
	// Inflow and outflow are nil on the HTTP listener, and if memory has no limit.
	Inflow  *Inflow
	outflow *Outflow
}

// describe returns i for a connection to the gRPC listener.
func (c *conn) describe(i *Info) *Info {
	if c.inflow == nil {
		return i
	}
	own := *i
	own.Inflow, own.outflow = c.inflow, c.outflow
	return &own
}

// AuthType implements credentials.AuthInfo.
func (i *Info) AuthType() string {
	if i.TLS {
		return "tls"
	}
	return "insecure"
}

// These values describe plaintext connections, which prove no identity.
var (
	plainGRPC   = newInfo("grpc", nil)
	plainHTTP   = newInfo("http", nil)
	plainFrames = newInfo("frames", nil)
)

// newInfo describes a connection after its handshake. state is nil for a plaintext connection.
func newInfo(transport string, state *tls.ConnectionState) *Info {
	i := &Info{Transport: transport, TLS: state != nil}
	i.SecurityLevel = credentials.NoSecurity
	if state == nil {
		return i
	}
	i.SecurityLevel = credentials.PrivacyAndIntegrity
	if len(state.VerifiedChains) == 0 {
		return i
	}
	i.Certified = true
	leaf := state.VerifiedChains[0][0]
	i.Names = slices.Clone(leaf.DNSNames)
	if len(i.Names) == 0 && leaf.Subject.CommonName != "" {
		i.Names = []string{leaf.Subject.CommonName}
	}
	if user := new(callinfo.Info); len(i.Names) > 0 {
		user.SetUser(i.Names[0])
		if user.User != "" {
			i.User = user
		}
	}
	return i
}

// infoKey is the context key for a connection's Info. gRPC connections store the Info
// in their peer's AuthInfo instead.
type infoKey struct{}

func withInfo(ctx context.Context, i *Info) context.Context {
	return context.WithValue(ctx, infoKey{}, i)
}

// InfoOf returns the Info from the context of a call, watch or stream. It never returns
// nil.
func InfoOf(ctx context.Context) *Info {
	if i, ok := ctx.Value(infoKey{}).(*Info); ok {
		return i
	}
	if p, ok := peer.FromContext(ctx); ok {
		if i, ok := p.AuthInfo.(*Info); ok {
			return i
		}
	}
	return plainGRPC
}
