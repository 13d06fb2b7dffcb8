package command

import "github.com/quern-io/quern/internal/security/access"

type tokenCommands struct {
	New tokenNewCommand `cmd:"" help:"Print a new token, and its hash for the access file."`
}

type tokenNewCommand struct{ format }

// Run prints a new token and its hash. The token is not stored anywhere.
func (k *tokenNewCommand) Run(a *app) error {
	token := access.NewToken()
	k.print(a, token+"\n"+access.Digest(token), struct {
		Token  string `json:"token"`
		Secret string `json:"secret"`
	}{token, access.Digest(token)})
	return nil
}
