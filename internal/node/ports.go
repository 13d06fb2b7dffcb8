package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/security/credentials"
)

// A node has two ports, Listen and HTTP, which serve clients, operators and other nodes. Unless Insecure is set,
// other machines can reach them only if an access file or a certificate authority decides who may call.

// withCredentials returns c with the files of c.Credentials in the settings that are empty.
func (c Config) withCredentials() Config {
	if c.Credentials == "" {
		return c
	}
	c.Access = cmp.Or(c.Access, filepath.Join(c.Credentials, credentials.AccessFile))
	c.TLSCert = cmp.Or(c.TLSCert, filepath.Join(c.Credentials, credentials.NodeCert))
	c.TLSKey = cmp.Or(c.TLSKey, filepath.Join(c.Credentials, credentials.NodeKey))
	c.TLSCA = cmp.Or(c.TLSCA, filepath.Join(c.Credentials, credentials.Authority))
	return c
}

// verifiesClients reports whether the node has an authority for the certificates of clients. The system's
// authorities are none, because they certify anyone who has a domain.
func (c Config) verifiesClients() bool { return c.TLSCA != "" && c.TLSCA != certs.System }

// closed reports whether a caller needs a certificate, unless an access file says otherwise.
func (c Config) closed() bool { return c.verifiesClients() && !c.AllowPlaintext && !c.Insecure }

// checkPorts returns an error if the settings let in anyone on the network, and Insecure is not set. If guarded
// is true, a port is on the network, and the access file must not let in anyone either.
func (c Config) checkPorts(ctx context.Context) (guarded bool, _ error) {
	if c.Insecure {
		return false, nil
	}
	for _, port := range []struct{ flag, addr string }{{"--listen", c.Listen}, {"--http", c.HTTP}} {
		exposed, err := onNetwork(ctx, port.addr)
		switch {
		case err != nil:
			return false, fmt.Errorf("quern: %s %s: %w", port.flag, port.addr, err)
		case !exposed:
		case c.Access == "" && !c.verifiesClients():
			return false, fmt.Errorf("%w: %s %s would let anyone on the network read and change all data, because the node has no access file "+
				`and no authority for client certificates: run "quern credentials" and set --credentials (Config.Credentials), `+
				"or set --insecure (Config.Insecure) if you trust the whole network", ErrConfig, port.flag, port.addr)
		case c.AllowPlaintext:
			return false, fmt.Errorf("%w: %s %s with --allow-plaintext would let callers on the network do without TLS and certificates: "+
				"remove --allow-plaintext, or set --insecure (Config.Insecure) until all callers use TLS", ErrConfig, port.flag, port.addr)
		default:
			return true, nil
		}
	}
	return false, nil
}

// onNetwork reports whether other machines could reach a listener on addr. It resolves a name as the listener
// will, because even localhost can stand for any address.
func onNetwork(ctx context.Context, addr string) (bool, error) {
	if addr == "" {
		return false, nil
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false, err
	}
	if host == "" {
		return true, nil
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !ip.IsLoopback() }), err
}
