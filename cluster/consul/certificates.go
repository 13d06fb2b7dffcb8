package consul

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/sys/wake"
)

// idleWait is how long a request waits for an existing connection to become idle if the TLS
// handshake of a new connection fails.
const idleWait = 250 * time.Millisecond

// secure makes the transport use the current contents of the certificate files for each new
// connection. It returns nil if the configuration does not support reloading, in which case the
// Consul library's TLS setup stays in use.
func secure(transport *http.Transport, files api.TLSConfig) (*certs.Source, error) {
	if files.CAPath != "" || files.InsecureSkipVerify || len(files.CAPem)+len(files.CertPEM) > 0 {
		return nil, nil
	}
	source, err := certs.Load(certs.Files{Cert: files.CertFile, Key: files.KeyFile, CA: files.CAFile})
	if err != nil {
		return nil, err
	}
	config, dial := source.Client(), transport.DialContext
	config.ServerName = transport.TLSClientConfig.ServerName
	transport.DialTLSContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		host, _, _ := net.SplitHostPort(addr) // the transport passes a valid address
		secured, err := certs.Handshake(ctx, conn, config, host)
		if err != nil {
			wake.After(idleWait, ctx.Done())
			return nil, err
		}
		return secured, nil
	}
	return source, nil
}

// Watch runs until ctx is done, and logs when the certificates change, cannot be used, or are
// about to expire.
func (a *Authority) Watch(ctx context.Context) {
	if a.certificates != nil {
		a.certificates.Watch(ctx, a.log.With(slog.String("of", "Consul")))
	}
}
