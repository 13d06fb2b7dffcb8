package s3

import (
	"slices"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// keptSecrets is the number of secrets that a redactor remembers. Each key has up to three.
const keptSecrets = 12

// redactor is a credentials.Provider that remembers the keys that it has recently provided, so
// that they can be removed from errors. Servers and proxies quote requests in their error messages.
type redactor struct {
	credentials.Provider

	mu      sync.Mutex
	secrets []string
}

// RetrieveWithCredContext implements credentials.Provider.
func (r *redactor) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	key, err := r.Provider.RetrieveWithCredContext(cc)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range []string{key.SessionToken, key.SecretAccessKey, key.AccessKeyID} {
		if s != "" && !slices.Contains(r.secrets, s) {
			r.secrets = append(r.secrets[max(0, len(r.secrets)-keptSecrets+1):], s)
		}
	}
	return key, err
}

// redact returns text with xxxxx in place of the keys.
func (r *redactor) redact(text string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.secrets {
		text = strings.ReplaceAll(text, s, "xxxxx")
	}
	return text
}
