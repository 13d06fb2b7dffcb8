package consulproc

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
)

// management is the token that has all permissions if Options.ACL is set.
const management = "5f1c4f80-6c1d-4f3b-9d0a-1b1d2f6f0c11"

// Token is an ACL token. Clients authenticate with the token's Secret field.
type Token struct {
	Secret string `json:"SecretID"`
	ID     string `json:"AccessorID"`
	policy string // the ID of the token's policy
}

// Token creates a token with the given rules, as an operator would with "consul acl".
func (p *Process) Token(ctx context.Context, rules string) (Token, error) {
	var policy struct{ ID string }
	if err := p.manage(ctx, http.MethodPut, "acl/policy", map[string]any{"Name": "p" + p.nextName(), "Rules": rules}, &policy); err != nil {
		return Token{}, err
	}
	t := Token{policy: policy.ID}
	body := map[string]any{"Policies": []any{map[string]string{"ID": policy.ID}}}
	return t, p.manage(ctx, http.MethodPut, "acl/token", body, &t)
}

// SetRules replaces a token's rules. Agents may cache the old rules for a while.
func (p *Process) SetRules(ctx context.Context, t Token, rules string) error {
	body := map[string]any{"ID": t.policy, "Name": "p" + p.nextName(), "Rules": rules}
	return p.manage(ctx, http.MethodPut, "acl/policy/"+t.policy, body, nil)
}

// Revoke deletes a token.
func (p *Process) Revoke(ctx context.Context, t Token) error {
	return p.manage(ctx, http.MethodDelete, "acl/token/"+t.ID, nil, nil)
}

func (p *Process) nextName() string { return fmt.Sprint(p.policies.Add(1)) }

// manage sends one request with the management token.
func (p *Process) manage(ctx context.Context, method, path string, body, answer any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("consulproc: %s: %w", path, err)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+p.addr+"/v1/"+path, bytes.NewReader(text))
	if err != nil {
		return fmt.Errorf("consulproc: %s: %w", path, err)
	}
	req.Header.Set("X-Consul-Token", management)
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("consulproc: %s: %w", path, err)
	}
	defer resp.Body.Close()
	said, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Errorf("consulproc: %s: %w", path, err)
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("consulproc: %s: %s: %s", path, resp.Status, said)
	}
	if answer == nil {
		return nil
	}
	if err := json.Unmarshal(said, answer); err != nil {
		return fmt.Errorf("consulproc: %s: %w", path, err)
	}
	return nil
}
