package command

import (
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/security/credentials"
)

type credentialsCommand struct {
	Dir string `arg:"" local:"" help:"The directory to create."`
	nodeNames
	Days int `default:"3650" placeholder:"N" help:"Number of days for which the certificates are valid."`
}

// Run creates the credentials of a cluster and of its first administrator.
func (k *credentialsCommand) Run(a *app) error {
	valid, err := validFor(k.Days)
	if err != nil {
		return err
	}
	hosts, err := k.hosts()
	if err != nil {
		return err
	}
	err = credentials.Create(k.Dir, k.Cluster, hosts, valid)
	if errors.Is(err, credentials.ErrNotEmpty) {
		return cli.Usagef(`%w; choose another, or see "quern help access" to change existing credentials`, err)
	}
	if err != nil {
		return err
	}
	node := filepath.Join(k.Dir, credentials.NodeDir)
	fmt.Fprintf(a.stdout, "Created %s, valid until %s.\n", k.Dir, time.Now().Add(valid).UTC().Format(time.DateOnly))
	fmt.Fprintf(a.stdout, "Copy only %s to each machine, and pass it to nodes and commands with --credentials or QUERN_CREDENTIALS.\n", node)
	fmt.Fprintf(a.stdout, "Sign in to the console with the token in %s.\n", filepath.Join(node, credentials.AdminToken))
	return nil
}
