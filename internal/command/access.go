package command

import (
	"fmt"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/text/textfile"
)

type accessCommands struct {
	Check accessCheckCommand `cmd:"" help:"Validate an access file and print each user's rights."`
}

type accessCheckCommand struct {
	User string `placeholder:"NAME" help:"Print the rights of this user only."`
	format
	File  string `arg:"" local:"" help:"The access file."`
	Right string `arg:"" optional:"" help:"A right, such as \"write counter page:7\". Prints whether --user has it, and which line grants it."`
}

// Run prints the users in the file. If a right is given, Run instead reports whether the user has
// that right, and exits with 1 if the user does not.
func (k *accessCheckCommand) Run(a *app) error {
	text, err := textfile.ReadFile(k.File)
	if err != nil {
		return fmt.Errorf("access file: %w", err)
	}
	p, err := access.Parse(text)
	if err != nil {
		return fmt.Errorf("%s: %w", k.File, err)
	}
	if k.Right != "" {
		return k.checkRight(a, p)
	}
	shown := []access.User{}
	for _, u := range p.Users(time.Now()) {
		if k.User == "" || u.Name == k.User {
			shown = append(shown, u)
		}
	}
	if len(shown) == 0 {
		return cli.Usagef("--user %s: the file has no such user", k.User)
	}
	if k.JSON {
		a.printJSON(struct {
			Enforce bool          `json:"enforce"`
			Version string        `json:"version"`
			Users   []access.User `json:"users"`
		}{p.Enforce, p.Version, shown})
		return nil
	}
	state := "enforced"
	if !p.Enforce {
		state = "not enforced: all calls are allowed, and calls that lack a right are logged"
	}
	fmt.Fprintf(a.stdout, "version %s, %s\n", p.Version, state)
	for _, u := range shown {
		fmt.Fprintf(a.stdout, "\n%s%s\n", u.Name, credentialsOf(u))
		for _, line := range u.Rights {
			fmt.Fprintf(a.stdout, "  %s\n", line)
		}
	}
	return nil
}

// credentialsOf describes the credentials that identify a user, and when the credentials expire.
func credentialsOf(u access.User) string {
	var how []string
	switch u.Secrets {
	case 0:
	case 1:
		how = append(how, "a token")
	default:
		how = append(how, fmt.Sprintf("one of %d tokens", u.Secrets))
	}
	for _, name := range u.Certificates {
		how = append(how, "certificate "+name)
	}
	out := ""
	if len(how) > 0 {
		out = ", identified by " + strings.Join(how, " or ")
	}
	switch {
	case u.Ended:
		out += ", expired after " + u.Until
	case u.Until != "":
		out += ", valid until " + u.Until
	}
	return out
}

// checkRight prints whether the user has the right.
func (k *accessCheckCommand) checkRight(a *app, p *access.Policy) error {
	if k.User == "" {
		return cli.Usagef("%q: checking a right requires --user", k.Right)
	}
	by, err := p.May(k.User, k.Right)
	switch {
	case err != nil:
		return cli.Usagef("%w", err)
	case k.JSON:
		a.printJSON(struct {
			Allowed bool   `json:"allowed"`
			By      string `json:"by,omitempty"`
		}{by != "", by})
	case by != "":
		fmt.Fprintf(a.stdout, "yes, granted by: %s\n", by)
	default:
		fmt.Fprintf(a.stdout, "no: no line of the file grants this to %s; add a line such as: %s\n", k.User, k.Right)
	}
	if by == "" {
		return errReported
	}
	return nil
}
