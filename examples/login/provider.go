package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// providerClient needs its own timeout, because go-oidc fetches keys without the caller's deadline, and all
// logins wait for that one request.
var providerClient = &http.Client{Timeout: 10 * time.Second}

// provider is the client of an OpenID provider. It is safe for concurrent use.
type provider struct {
	issuer       string
	clientID     string
	clientSecret string
	redirectURL  string
	discovered   atomic.Pointer[endpoints]
}

type endpoints struct {
	oauth  *oauth2.Config
	tokens *oidc.IDTokenVerifier
}

// attempt has the random values that tie one login to one browser.
type attempt struct {
	state    string // returns with the browser
	nonce    string // returns in the ID token
	verifier string // is needed to redeem the code (PKCE, RFC 7636)
}

// discover asks the provider for its endpoints on first use, so that a node can start while the provider is down.
func (p *provider) discover(ctx context.Context) (*endpoints, error) {
	if e := p.discovered.Load(); e != nil {
		return e, nil
	}
	found, err := oidc.NewProvider(oidc.ClientContext(ctx, providerClient), p.issuer)
	if err != nil {
		return nil, fmt.Errorf("discovering %s: %w", p.issuer, err)
	}
	e := &endpoints{
		oauth: &oauth2.Config{
			ClientID:     p.clientID,
			ClientSecret: p.clientSecret,
			RedirectURL:  p.redirectURL,
			Endpoint:     found.Endpoint(),
			Scopes:       []string{oidc.ScopeOpenID},
		},
		tokens: found.Verifier(&oidc.Config{ClientID: p.clientID}),
	}
	p.discovered.Store(e)
	return e, nil
}

// loginURL returns the address at which the user logs in.
func (p *provider) loginURL(ctx context.Context, a attempt) (string, error) {
	e, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	return e.oauth.AuthCodeURL(a.state, oidc.Nonce(a.nonce), oauth2.S256ChallengeOption(a.verifier)), nil
}

// redeem exchanges the code with which the browser has returned for the name of its user.
func (p *provider) redeem(ctx context.Context, a attempt, code string) (string, error) {
	e, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	reply, err := e.oauth.Exchange(oidc.ClientContext(ctx, providerClient), code, oauth2.VerifierOption(a.verifier))
	if err != nil {
		return "", fmt.Errorf("redeeming the code: %w", err)
	}
	raw, ok := reply.Extra("id_token").(string)
	if !ok {
		return "", errors.New("the provider has sent no ID token")
	}
	// Verify checks the signature, the issuer, the expiry, and that this client is among the audience.
	token, err := e.tokens.Verify(ctx, raw)
	if err != nil {
		return "", err
	}
	var claims struct {
		Party string `json:"azp"`
	}
	if err := token.Claims(&claims); err != nil {
		return "", err
	}
	switch {
	case token.Nonce != a.nonce:
		return "", errors.New("the ID token has the nonce of another login")
	case claims.Party != p.clientID && (claims.Party != "" || len(token.Audience) > 1):
		return "", errors.New("the ID token was not issued to this client")
	case token.Subject == "":
		return "", errors.New("the ID token has no subject")
	}
	// Only this pair identifies a person (OpenID Connect Core 1.0, section 5.7). Its hash is always a valid key.
	return digest(p.issuer + " " + token.Subject), nil
}
