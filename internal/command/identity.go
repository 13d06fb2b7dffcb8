package command

import (
	"cmp"
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/security/credentials"
)

// tokenVariable is the environment variable for the caller's access token. There is no flag for
// the token, because other users of the machine can read command lines.
const tokenVariable = "QUERN_TOKEN" //nolint:gosec // the name of a variable, not a secret

// identity holds the flags with which a command and a node authenticate each other.
type identity struct {
	Credentials    string `env:"QUERN_CREDENTIALS" placeholder:"DIR" local:"" help:"Connect with TLS as the administrator, with the directory 'node' from 'quern credentials'. Another token or a client certificate takes precedence."`
	TLSCA          string `name:"tls-ca" env:"QUERN_TLS_CA" placeholder:"FILE" local:"" help:"Connect with TLS, and verify the node against the certificate authorities in FILE. Pass 'system' instead of a file to use this machine's trust store."`
	ClientCert     string `env:"QUERN_CLIENT_CERT" placeholder:"FILE" local:"" help:"TLS client certificate that identifies the caller."`
	ClientKey      string `env:"QUERN_CLIENT_KEY" placeholder:"FILE" local:"" help:"Private key for --client-cert."`
	TokenFile      string `env:"QUERN_TOKEN_FILE" placeholder:"FILE" local:"" help:"File that contains the caller's access token (default: read the token from the variable QUERN_TOKEN)."`
	PlaintextToken bool   `help:"Allow sending the token to other machines without TLS."`
}

// apply adds the TLS settings and the token to the options of a client.
func (i *identity) apply(o client.Options) (client.Options, error) {
	var err error
	if o.TLS, err = i.tlsConfig(); err != nil {
		return o, err
	}
	switch token := strings.TrimSpace(os.Getenv(tokenVariable)); {
	case i.TokenFile != "":
		o.Token = client.TokenFile(i.TokenFile)
	case token != "":
		o.Token = func() (string, error) { return token, nil }
	case i.Credentials != "" && i.ClientCert == "":
		o.Token = client.TokenFile(filepath.Join(i.Credentials, credentials.AdminToken))
	}
	o.PlaintextToken = i.PlaintextToken
	return o, nil
}

// tlsConfig returns nil if the command connects in plain text.
func (i *identity) tlsConfig() (_ *tls.Config, err error) {
	authority, serverName := i.TLSCA, ""
	if i.Credentials != "" {
		authority = cmp.Or(authority, filepath.Join(i.Credentials, credentials.Authority))
		// The nodes' shared name is valid at every address, such as that of a new pod.
		if serverName, err = certs.ReadNodeName(filepath.Join(i.Credentials, credentials.NodeCert)); err != nil {
			return nil, cli.Usagef(`--credentials: must be the directory "node" from "quern credentials": %w`, err)
		}
	}
	if authority == "" && i.ClientCert == "" && i.ClientKey == "" {
		return nil, nil
	}
	config, err := client.TLSFiles(authority, i.ClientCert, i.ClientKey)
	if err != nil {
		return nil, cli.Usagef("--tls-ca, --client-cert, --client-key: %w", err)
	}
	config.ServerName = serverName
	return config, nil
}

// hint adds advice to an authentication error if the command sent no token, and the node names no flag itself.
func (a *app) hint(err error) error {
	f, ok := errors.AsType[*failure.Error](err)
	if !ok || f.Reason != failure.Unauthenticated || !a.anonymous || strings.Contains(f.Message, "connect with --") {
		return err
	}
	return failure.Wrap(err, f.Reason, "%s (no token was sent: set %s or --token-file)", f.Message, tokenVariable)
}
