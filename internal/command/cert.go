package command

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/security/certs"
)

type certCommands struct {
	CA     certCACommand     `cmd:"" name:"ca" help:"Create a certificate authority: the certificate ca.crt, which all nodes and clients need, and the signing key ca.key."`
	Node   certNodeCommand   `cmd:"" help:"Create node.crt and node.key, signed with ca.key from the same directory."`
	Client certClientCommand `cmd:"" help:"Create NAME.crt and NAME.key for a client, signed with ca.key from the same directory."`
}

// newCert holds the flags of all commands that create a certificate.
type newCert struct {
	Dir     string `arg:"" local:"" help:"The directory for the certificates and keys."`
	Replace bool   `help:"Overwrite existing files."`
}

// caName is the base name of the certificate authority's files.
const caName = "ca"

// write saves a certificate and its key, and prints the paths of both files. If the argument err
// is not nil, write saves nothing and returns that error.
func (k *newCert) write(a *app, name string, pair *certs.Pair, err error) error {
	if err == nil {
		err = pair.Write(k.Dir, name, k.Replace)
	}
	if errors.Is(err, certs.ErrExists) {
		return fmt.Errorf("%w; use --replace to overwrite it", err)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(a.stdout, "%s/%s.crt and %[2]s.key, valid until %s\n", strings.TrimSuffix(k.Dir, "/"), name, pair.Until().UTC().Format(time.DateOnly))
	return nil
}

// loadCA reads the certificate authority's certificate and key.
func (k *newCert) loadCA() (*certs.Pair, error) {
	ca, err := certs.Read(k.Dir, caName)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w; create a certificate authority with \"quern cert ca %s\"", err, k.Dir)
	}
	return ca, err
}

// validFor validates --days and converts it to a duration.
func validFor(days int) (time.Duration, error) {
	const most = 36_500
	if days < 1 || days > most {
		return 0, cli.Usagef("--days %d: must be between 1 and %d", days, most)
	}
	return time.Duration(days) * 24 * time.Hour, nil
}

type certCACommand struct {
	newCert
	Days int `default:"3650" placeholder:"N" help:"Number of days for which the certificate is valid."`
}

// Run creates a certificate authority.
func (k *certCACommand) Run(a *app) error {
	valid, err := validFor(k.Days)
	if err != nil {
		return err
	}
	pair, err := certs.NewAuthority("Quern authority of "+time.Now().UTC().Format(time.DateOnly), valid)
	return k.write(a, caName, pair, err)
}

// nodeNames holds the flags that say for which names a node's certificate is valid.
type nodeNames struct {
	Cluster string   `placeholder:"NAME" help:"Name of the node's cluster (default: none, for a standalone node)."`
	Host    []string `placeholder:"HOST" help:"Host name or IP address at which clients reach the node, in addition to localhost. May be repeated."`
}

// hosts validates the flags, and returns all hosts of the certificate.
func (k *nodeNames) hosts() ([]string, error) {
	for _, host := range k.Host {
		if !plainHost.MatchString(host) {
			return nil, cli.Usagef("--host %q: must be a host name or an IP address", host)
		}
	}
	if k.Cluster != "" && !plainName.MatchString(k.Cluster) {
		return nil, cli.Usagef("--cluster %q: invalid cluster name", k.Cluster)
	}
	return append([]string{"localhost", "127.0.0.1", "::1"}, k.Host...), nil
}

type certNodeCommand struct {
	newCert
	nodeNames
	Days int `default:"365" placeholder:"N" help:"Number of days for which the certificate is valid."`
}

// Run creates a node certificate.
func (k *certNodeCommand) Run(a *app) error {
	valid, err := validFor(k.Days)
	if err != nil {
		return err
	}
	hosts, err := k.hosts()
	if err != nil {
		return err
	}
	ca, err := k.loadCA()
	if err != nil {
		return err
	}
	pair, err := ca.Node(k.Cluster, hosts, valid)
	return k.write(a, "node", pair, err)
}

type certClientCommand struct {
	newCert
	Name string `arg:"" help:"The client's name, such as shop or ops.example."`
	Days int    `default:"365" placeholder:"N" help:"Number of days for which the certificate is valid."`
}

var (
	plainName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,62}[a-z0-9])?$`)
	plainHost = regexp.MustCompile(`^[A-Za-z0-9.:_-]+$`)
)

// Run creates a client certificate.
func (k *certClientCommand) Run(a *app) error {
	valid, err := validFor(k.Days)
	switch {
	case err != nil:
		return err
	case !plainName.MatchString(k.Name):
		return cli.Usagef("%q: must be 1 to 64 lower-case letters, digits, dots or hyphens, and begin and end with a letter or digit", k.Name)
	case k.Name == caName || k.Name == "node" || strings.HasSuffix(k.Name, ".quern.internal"):
		return cli.Usagef("%q: this name is reserved and cannot be used for a client", k.Name)
	}
	ca, err := k.loadCA()
	if err != nil {
		return err
	}
	pair, err := ca.Client(k.Name, valid)
	return k.write(a, k.Name, pair, err)
}
