package access

import (
	"crypto/sha256"
	"strings"
	"sync/atomic"

	"github.com/quern-io/quern/failure"
)

// Credential is what a caller presents to authenticate: a token, or the names in the caller's
// verified certificate. A Credential is immutable and does not contain the token itself.
type Credential struct {
	digest digest
	token  bool     // whether a token was presented, valid or not
	names  []string // the names in the certificate
}

// maxToken is the maximum length of a valid token.
const maxToken = 256

// ShowToken returns the credential of a caller that presents the given token and a certificate
// with the given names. An empty token means no token.
func ShowToken(token string, names []string) *Credential {
	c := &Credential{token: token != "", names: names}
	if c.token && len(token) <= maxToken {
		var b [maxToken]byte
		c.digest = sha256.Sum256(b[:copy(b[:], token)])
	}
	return c
}

// bearer is the scheme in the HTTP Authorization header.
const bearer = "bearer "

// ShowHeader is like ShowToken, but takes the values of the Authorization header. Anything other
// than a single bearer token counts as an invalid token.
func ShowHeader(values, names []string) *Credential {
	if len(values) == 0 {
		return ShowToken("", names)
	}
	if value := values[0]; len(values) == 1 && len(value) > len(bearer) && strings.EqualFold(value[:len(bearer)], bearer) {
		return ShowToken(strings.TrimSpace(value[len(bearer):]), names)
	}
	return &Credential{token: true, names: names}
}

// Caller is the sender of requests. The zero value has presented no credential. Only one goroutine
// at a time may pass a Caller to Control.Check, but any goroutine may call Caller.Show.
type Caller struct {
	shown atomic.Pointer[Credential]
	found identity
}

// Show replaces the caller's credential.
func (w *Caller) Show(c *Credential) { w.shown.Store(c) }

// identity is the user that a credential maps to under a policy.
type identity struct {
	under   *state
	by      *Credential
	user    *user
	enforce bool           // whether a request is rejected if the user lacks a right
	refusal *failure.Error // set if the credential is invalid, in which case the field user has no rights of its own
}

var errWrongToken = failure.New(failure.Unauthenticated, "the token does not belong to any user of this node")

// identify returns the identity for a credential, which may be nil.
func (s *state) identify(c *Credential) identity {
	found := identity{under: s, by: c, user: s.policy.anonymous, enforce: s.enforce}
	if c == nil || len(c.names) == 0 {
		found.enforce = s.enforceUncertified
	}
	switch {
	case c == nil:
	case c.token:
		if u := s.policy.bySecret(&c.digest); u != nil {
			found.user = u
		} else {
			found.refusal = errWrongToken
		}
	default:
		for _, name := range c.names {
			if u := s.policy.certificates[name]; u != nil {
				found.user = u
				break
			}
		}
	}
	if u := found.user; u.ended(s.since) {
		found.user = &user{name: u.name}
		found.refusal = failure.New(failure.Unauthenticated, "user %s expired after %s", u.name, u.lastDay())
	}
	return found
}
