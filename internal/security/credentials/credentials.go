// Package credentials creates the files that secure a new cluster, and names them for the nodes and the commands
// that read them.
//
//	DIR/ca.crt, ca.key       the certificate authority, as "quern cert" expects it
//	DIR/node/ca.crt          the authority's certificate
//	DIR/node/node.crt, .key  the certificate that all nodes share
//	DIR/node/access.yaml     the access file
//	DIR/node/admin.token     the token of the user admin
//
// Only the directory node is copied to the machines. It has the administrator's token so that commands work there.
// The token adds no risk, because the key beside it already lets its holder act as a node.
package credentials

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/security/certs"
)

// NodeDir is the subdirectory that nodes and commands read.
const NodeDir = "node"

// These are the files in NodeDir.
const (
	Authority  = "ca.crt"
	NodeCert   = "node.crt"
	NodeKey    = "node.key"
	AccessFile = "access.yaml"
	AdminToken = "admin.token"
)

// accessFormat is the format of the first access file. Its argument is the hash of the administrator's token.
const accessFormat = `# The users and their rights; see "quern help access". Nodes reload this file when it changes.
enforce: true
users:
  admin:
    secrets: ["%s"]
    rights: ["write *", "operate"]
  # Callers without credentials, such as Prometheus.
  anonymous:
    rights: ["metrics"]
`

// ErrNotEmpty is returned by Create for a directory that has files.
var ErrNotEmpty = errors.New("the directory is not empty")

// Create writes new credentials into dir, which must be missing or empty. The nodes' certificate is valid for the
// given cluster and hosts; see [certs.Pair.Node].
func Create(dir, cluster string, hosts []string, valid time.Duration) error {
	existing, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(existing) > 0 {
		return fmt.Errorf("%s: %w", dir, ErrNotEmpty)
	}
	authority, err := certs.NewAuthority("Quern authority for "+certs.NodeName(cluster), valid)
	if err != nil {
		return err
	}
	node, err := authority.Node(cluster, hosts, valid)
	if err != nil {
		return err
	}
	// Write replaces no file, so the first call also stops a second process that has found the directory empty.
	if err := authority.Write(dir, "ca", false); err != nil {
		return err
	}
	if err := node.Write(filepath.Join(dir, NodeDir), "node", false); err != nil {
		return err
	}
	token := access.NewToken()
	for _, file := range []struct {
		name, text string
		mode       fs.FileMode
	}{
		{".gitignore", "*\n", 0o644},
		{filepath.Join(NodeDir, Authority), string(authority.PEM()), 0o644},
		{filepath.Join(NodeDir, AccessFile), fmt.Sprintf(accessFormat, access.Digest(token)), 0o644},
		{filepath.Join(NodeDir, AdminToken), token + "\n", 0o600},
	} {
		if err := os.WriteFile(filepath.Join(dir, file.name), []byte(file.text), file.mode); err != nil {
			return err
		}
	}
	return nil
}
