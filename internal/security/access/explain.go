package access

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// NewToken returns a cryptographically random token.
func NewToken() string { return tokenPrefix + rand.Text() }

// User describes a user of a policy, for display.
type User struct {
	Name string `json:"user"`
	// Secrets is the number of the user's secrets.
	Secrets      int      `json:"secrets"`
	Certificates []string `json:"certificates,omitempty"`
	// Until is the last day on which the user is valid. The field is empty if the user never
	// expires.
	Until  string   `json:"until,omitempty"`
	Ended  bool     `json:"ended,omitempty"`
	Rights []string `json:"rights"`
}

// Users lists the users in the order of the file.
func (p *Policy) Users(now time.Time) []User {
	all := make([]User, len(p.users))
	for i, u := range p.users {
		all[i] = User{
			Name: u.name, Secrets: len(u.secrets), Certificates: u.certificates, Ended: u.ended(now), Rights: append([]string{}, u.lines...),
		}
		if !u.until.IsZero() {
			all[i].Until = u.lastDay()
		}
	}
	return all
}

func (u *user) lastDay() string { return u.until.Add(-time.Second).Format(time.DateOnly) }

// May returns the line in the file that grants the named user a right, such as "write counter
// page:7". May returns "" if the user lacks the right, and an error if the user does not exist or
// the right is malformed.
func (p *Policy) May(name, line string) (by string, err error) {
	word, rest, _ := strings.Cut(line, " ")
	r := right{verb: verbs[word]}
	r.kind, r.key, _ = strings.Cut(rest, " ")
	if r.verb == undeclared || (r.verb == read || r.verb == write) != (r.key != "") {
		return "", fmt.Errorf("invalid right %q: an example of a valid right is 'write counter page:7'", line)
	}
	for _, u := range p.users {
		if u.name != name {
			continue
		}
		for _, given := range u.lines {
			var alone user
			if err := alone.parseRight(&yaml.Node{Value: given}); err == nil && alone.has(&r) { // with a single pattern, user.has works without compiling the rights first
				return given, nil
			}
		}
		return "", nil
	}
	return "", fmt.Errorf("there is no user %q", name)
}
