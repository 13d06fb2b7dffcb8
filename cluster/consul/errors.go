package consul

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// Fragments of Consul's error messages, which are the same in Consul 1.8.7 and 1.22.3. The
// fragments are long enough to distinguish Consul's errors from the errors of a proxy, which uses
// the same status codes.
const (
	msgDenied        = "Permission denied"
	msgNoSuchToken   = "ACL not found" //nolint:gosec // not a credential
	msgRestricted    = "Access is restricted"
	msgBodyTooLarge  = "too large, max size: "
	msgValueTooLarge = "\" is too large ("
	msgNoSession     = "invalid session \""
	msgCheckMissing  = "Missing check"
	msgCheckCritical = "is in critical state"
	msgNoTTL         = "does not have associated TTL"
	msgUnknownCheck  = "Unknown check"

	msgHeld           = "lock is already held"
	msgDelayed        = "due to lock delay"
	msgIndex          = "failed index check"
	msgIndexMissing   = "failed to check index"
	msgStale          = "index is stale"
	msgNotHeld        = "lock isn't held"
	msgSession        = "failed session check"
	msgSessionMissing = "failed to check session"
)

var (
	// errHidden means that Consul filtered the response because the token lacks read permission.
	errHidden = errors.New("the response omits entries that the token may not read")
	// errNotLeader means that the response to a consistent read did not come from Consul's leader.
	errNotLeader = errors.New("the response did not come from Consul's leader; a proxy may have sent it")
)

// checkRead returns the error of a consistent read, if it failed or if its response cannot be trusted.
// The response must be complete, and must come from the leader.
// A proxy's 404 has no Consul headers, and an agent that responds from its local view reports no
// known leader.
func checkRead(meta *api.QueryMeta, err error) error {
	switch {
	case err != nil:
		return err
	case meta.ResultsFilteredByACLs:
		return errHidden
	case !meta.KnownLeader:
		return errNotLeader
	default:
		return nil
	}
}

// The ACL rules that the calls require, in the form in which an operator writes them.
const (
	needsKeys     = "key_prefix read and write on quern/"
	needsService  = "service_prefix write on quern-, node_prefix read"
	needsSessions = "session_prefix write"
)

// classify wraps err with one of the errors of package cluster. The first argument names the call,
// and the second lists the ACL rules that the call requires.
func classify(what, needs string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("cluster/consul: %s: %w", what, err)
	case denied(err):
		return fmt.Errorf("cluster/consul: %s: %w: %s: %w", what, cluster.ErrDenied, tokenAdvice(err, needs), err)
	case contains(err, msgBodyTooLarge), contains(err, msgValueTooLarge):
		return fmt.Errorf("cluster/consul: %s: %w: %w", what, cluster.ErrDenied, err)
	case contains(err, msgNoSession):
		return fmt.Errorf("cluster/consul: %s: %w: %w", what, cluster.ErrSessionLost, err)
	default:
		return fmt.Errorf("cluster/consul: %s: %w: %w", what, cluster.ErrUnreachable, advise(err))
	}
}

// denied reports whether err means that a permission is missing. It checks Consul's message rather
// than the status code, because a proxy may return the same code even after forwarding the
// request.
func denied(err error) bool { return errors.Is(err, errHidden) || isDenial(err.Error()) }

// isDenial reports whether a message from Consul says that the token was rejected.
func isDenial(words string) bool {
	return strings.Contains(words, msgDenied) || strings.Contains(words, msgNoSuchToken) || strings.Contains(words, msgRestricted)
}

// tokenAdvice returns advice for the operator about a rejected token, based on the reason that
// Consul gave.
func tokenAdvice(err error, needs string) string {
	if contains(err, msgNoSuchToken) {
		return "the token is invalid, expired or deleted: put a valid token in CONSUL_HTTP_TOKEN, or in the file named by CONSUL_HTTP_TOKEN_FILE"
	}
	return "the token in CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE is missing or lacks permissions; it needs " + needs
}

// hints maps fragments of connection and agent errors to advice for the operator.
var hints = []struct{ words, advice string }{
	{"HTTP request to an HTTPS server", "Consul expects TLS on this port: prefix its address with https://"},
	{"does not speak TLS", "Consul does not use TLS on this port: prefix its address with http://, or use its HTTPS port"},
	{"signed by unknown authority", "set CONSUL_CACERT to the certificate authority that signed Consul's certificate"},
	{"certificate is valid for", "set CONSUL_TLS_SERVER_NAME to one of these hosts"},
	{"doesn't contain any IP SANs", "set CONSUL_TLS_SERVER_NAME to the host name in Consul's certificate"},
	{"this machine's clock reads", "renew Consul's certificate, or correct the clock"},
	{msgCheckMissing, "the agent cannot sync this node's registration to the Consul servers; see the agent's log for the reason"},
	{"remote error: tls: ", "Consul requires an unexpired client certificate from a certificate authority that it trusts: set CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY"},
}

// advise adds the matching hint to err, if a hint matches.
func advise(err error) error {
	for _, a := range hints {
		if contains(err, a.words) {
			return fmt.Errorf("%s: %w", a.advice, err)
		}
	}
	return err
}

func contains(err error, words string) bool { return strings.Contains(err.Error(), words) }

// refused reports whether err means that the request had no effect.
func refused(err error) bool {
	return errors.Is(err, cluster.ErrDenied) || errors.Is(err, cluster.ErrSessionLost)
}

// verdictOf parses the reason why a transaction rejected one operation. ok is false if the reason
// is unknown or concerns the whole request.
func verdictOf(words string) (v cluster.Verdict, ok bool) {
	for _, known := range [...]struct {
		words   string
		verdict cluster.Verdict
	}{
		{msgHeld, cluster.Held},
		{msgDelayed, cluster.Delayed},
		{msgNotHeld, cluster.Gone},
		{msgSession, cluster.Gone},
		{msgSessionMissing, cluster.Gone},
		{msgIndex, cluster.Moved},
		{msgIndexMissing, cluster.Moved},
		{msgStale, cluster.Moved},
	} {
		if strings.Contains(words, known.words) {
			return known.verdict, true
		}
	}
	return cluster.Unknown, false
}
