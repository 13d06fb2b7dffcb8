package command

import (
	"errors"
	"os"
	"strings"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
)

// tokenVariable is the environment variable for the caller's access token. There is no flag for
// the token, because other users of the machine can read command lines.
const tokenVariable = "QUERN_TOKEN" //nolint:gosec // the name of a variable, not a secret

// identity holds the flags with which a command and a node authenticate each other.
type identity struct {
	TLSCA          string `name:"tls-ca" env:"QUERN_TLS_CA" placeholder:"FILE" local:"" help:"Connect with TLS, and verify the node against the certificate authorities in FILE. Pass 'system' instead of a file to use this machine's trust store."`
	ClientCert     string `env:"QUERN_CLIENT_CERT" placeholder:"FILE" local:"" help:"TLS client certificate that identifies the caller."`
	ClientKey      string `env:"QUERN_CLIENT_KEY" placeholder:"FILE" local:"" help:"Private key for --client-cert."`
	TokenFile      string `env:"QUERN_TOKEN_FILE" placeholder:"FILE" local:"" help:"File that contains the caller's access token (default: read the token from the variable QUERN_TOKEN)."`
	PlaintextToken bool   `help:"Allow sending the token to other machines without TLS."`
}

// apply adds the TLS settings and the token to the options of a client.
func (i *identity) apply(o client.Options) (client.Options, error) {
	if i.TLSCA != "" || i.ClientCert != "" || i.ClientKey != "" {
		var err error
		if o.TLS, err = client.TLSFiles(i.TLSCA, i.ClientCert, i.ClientKey); err != nil {
			return o, cli.Usagef("--tls-ca, --client-cert, --client-key: %w", err)
		}
	}
	if i.TokenFile != "" {
		o.Token = client.TokenFile(i.TokenFile)
	} else if token := strings.TrimSpace(os.Getenv(tokenVariable)); token != "" {
		o.Token = func() (string, error) { return token, nil }
	}
	o.PlaintextToken = i.PlaintextToken
	return o, nil
}

// hint adds advice to an authentication error if the command sent no token.
func (a *app) hint(err error) error {
	f, ok := errors.AsType[*failure.Error](err)
	if !ok || f.Reason != failure.Unauthenticated || !a.anonymous {
		return err
	}
	return failure.Wrap(err, f.Reason, "%s (no token was sent: set %s or --token-file)", f.Message, tokenVariable)
}
