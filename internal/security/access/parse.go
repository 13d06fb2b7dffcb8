package access

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/text/placeholder"
	"github.com/quern-io/quern/internal/text/textfile"
)

// nullTag is the YAML tag of a missing value.
const nullTag = "!!null"

// maxRights limits the total number of rights across all users. With YAML aliases, a small file
// can give a long list to many users.
const maxRights = 500_000

// parser builds a policy from its file.
type parser struct {
	*Policy

	owners map[any]*user // keyed by digest or by certificate name
	rights int
}

// Parse parses an access file. An error from Parse names the line and the problem, and never
// contains a secret.
func Parse(text []byte) (*Policy, error) {
	text, err := textfile.UTF8(text)
	if err != nil {
		return nil, err
	}
	file, err := document(text)
	if err != nil {
		return nil, err
	}
	p := &parser{Policy: new(Policy), owners: make(map[any]*user)}
	statesEnforce := false
	err = fields(file, "the file", map[string]func(*yaml.Node) error{
		"enforce": func(v *yaml.Node) error {
			if v.ShortTag() != "!!bool" || v.Decode(&p.Enforce) != nil {
				return errorAt(v, "enforce must be true or false")
			}
			statesEnforce = true
			return nil
		},
		"users": func(v *yaml.Node) error { return entries(v, "users", p.parseUser) },
	})
	switch {
	case err != nil:
		return nil, err
	case len(p.users) == 0:
		return nil, errors.New("the file has no users, so every request would be rejected")
	case !statesEnforce: // an edit that loses one line must not open the node to everyone
		return nil, errors.New("the field enforce is missing: write 'enforce: true', or 'enforce: false' to allow all requests")
	}
	p.index()
	p.Version = p.version()
	return p.Policy, nil
}

// version returns a hash that is the same for files with the same meaning, regardless of their
// formatting.
func (p *Policy) version() string {
	sum := sha256.New()
	fmt.Fprintln(sum, p.Enforce)
	for _, u := range p.users {
		fmt.Fprintf(sum, "%q %x %q %d %q\n", u.name, u.secrets, u.certificates, u.until.Unix(), u.lines)
	}
	return hex.EncodeToString(sum.Sum(nil))[:12]
}

// document returns the only document of a file.
func document(text []byte) (*yaml.Node, error) {
	var found *yaml.Node
	for docs := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		err := docs.Decode(&doc)
		switch {
		case errors.Is(err, io.EOF) && found == nil:
			return nil, errors.New("the file is empty")
		case errors.Is(err, io.EOF):
			return found, nil
		case err != nil:
			return nil, fmt.Errorf("invalid YAML: %s%s", strings.TrimPrefix(err.Error(), "yaml: "), textfile.SpaceHint(text))
		case doc.Content[0].ShortTag() == nullTag:
			continue
		case found != nil:
			return nil, errorAt(doc.Content[0], "the file must contain only one YAML document")
		}
		found = doc.Content[0]
	}
}

// errorAt returns an error that is prefixed with the line number of the given YAML node.
func errorAt(at *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("line %d: "+format, append([]any{at.Line}, args...)...)
}

// entries calls the given function for every entry of a YAML mapping, in order.
func entries(n *yaml.Node, what string, each func(name, value *yaml.Node) error) error {
	n = resolved(n)
	if n.Kind != yaml.MappingNode {
		return errorAt(n, "%s: want lines of the form \"name: value\"", what)
	}
	seen := make(map[string]bool, len(n.Content)/2)
	for i := 0; i < len(n.Content); i += 2 {
		name, value := n.Content[i], resolved(n.Content[i+1])
		if name.Kind != yaml.ScalarNode {
			return errorAt(name, "%s: a name must be a single word", what)
		}
		if seen[name.Value] {
			return errorAt(name, "%q appears twice", name.Value)
		}
		seen[name.Value] = true
		if err := each(name, value); err != nil {
			return err
		}
	}
	return nil
}

func resolved(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// fields parses each field of a YAML mapping. The map argument gives the parsing function for each
// field name.
func fields(n *yaml.Node, what string, known map[string]func(*yaml.Node) error) error {
	return entries(n, what, func(name, value *yaml.Node) error {
		take, ok := known[name.Value]
		if !ok {
			return errorAt(name, "%s has no field %q", what, name.Value)
		}
		return take(value)
	})
}

// texts returns the scalars of n, which is either one string or a list of strings.
func texts(n *yaml.Node, what string) ([]*yaml.Node, error) {
	all := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		all = n.Content
	}
	out := make([]*yaml.Node, len(all))
	for i, n := range all {
		out[i] = resolved(n)
		if out[i].Kind != yaml.ScalarNode || out[i].ShortTag() == nullTag {
			return nil, errorAt(n, "%s: want a string; quote it if it contains a colon or a hash sign", what)
		}
	}
	return out, nil
}

func (p *parser) parseUser(name, value *yaml.Node) error {
	u := &user{name: name.Value}
	if !validName(u.name) {
		return errorAt(name, "a user name must have 1 to 64 characters: letters, digits and . _ - @ +")
	}
	each := func(what string, take func(*yaml.Node) error) func(*yaml.Node) error {
		return func(v *yaml.Node) error {
			all, err := texts(v, what)
			for i := 0; i < len(all) && err == nil; i++ {
				err = take(all[i])
			}
			return err
		}
	}
	rights := false
	err := fields(value, "user "+u.name, map[string]func(*yaml.Node) error{
		"secrets":     each("secrets", func(v *yaml.Node) error { return p.parseSecret(u, v) }),
		"certificate": each("certificate", func(v *yaml.Node) error { return p.parseCertificate(u, v) }),
		"until":       func(v *yaml.Node) error { return u.parseUntil(v) },
		"rights": func(v *yaml.Node) error {
			rights = true
			p.rights += len(v.Content)
			if p.rights > maxRights {
				return errorAt(name, "too many rights across all users: limit %d", maxRights)
			}
			return each("rights", u.parseRight)(v)
		},
	})
	switch {
	case err != nil:
		return err
	case !rights:
		return errorAt(name, "user %s has no rights field; write 'rights: []' to grant none", u.name)
	case u.name == anonymous && len(u.secrets)+len(u.certificates) > 0:
		return errorAt(name, "the user named anonymous stands for callers without credentials, so it cannot have secrets or a certificate")
	case u.name != anonymous && len(u.secrets)+len(u.certificates) == 0:
		return errorAt(name, "user %s has neither secrets nor a certificate; run 'quern token new' to create a secret", u.name)
	}
	u.compile()
	p.users = append(p.users, u)
	return nil
}

func validName(name string) bool {
	for _, c := range []byte(name) {
		if (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && !strings.ContainsRune("._-@+", rune(c)) {
			return false
		}
	}
	return name != "" && len(name) <= 64
}

// parseSecret never includes a rejected value in its error, because the value may be a token.
func (p *parser) parseSecret(u *user, v *yaml.Node) error {
	code, ok := strings.CutPrefix(v.Value, digestPrefix)
	b, err := hex.DecodeString(code)
	if !ok || err != nil || len(b) != sha256.Size {
		return errorAt(v, "a secret must be 'sha256:' followed by 64 hexadecimal digits; run 'quern token new' to create a token and its secret")
	}
	d := digest(b)
	if other := p.owners[d]; other != nil {
		return errorAt(v, "user %s already has this secret", other.name)
	}
	p.owners[d] = u
	u.secrets = append(u.secrets, d)
	return nil
}

func (p *parser) parseCertificate(u *user, v *yaml.Node) error {
	if other := p.owners[v.Value]; other != nil {
		return errorAt(v, "user %s already has this certificate", other.name)
	}
	p.owners[v.Value] = u
	if v.Value == "" || strings.ContainsAny(v.Value, "* \t") {
		return errorAt(v, "certificate must be the exact name in the client's certificate, such as ops.example, without wildcards or spaces")
	}
	u.certificates = append(u.certificates, v.Value)
	return nil
}

// parseUntil parses the last day on which the user is valid, in UTC.
func (u *user) parseUntil(v *yaml.Node) error {
	day, err := time.Parse(time.DateOnly, v.Value)
	if err != nil {
		return errorAt(v, "the field until must be a date (the last day on which the user has access), such as 2027-12-31")
	}
	u.until = day.AddDate(0, 0, 1)
	return nil
}

func (u *user) parseRight(v *yaml.Node) error {
	word, rest, more := strings.Cut(v.Value, " ")
	switch verb := verbs[word]; {
	case verb == 0:
		return errorAt(v, "%q must begin with read, write, operate or metrics", v.Value)
	case (verb == operate || verb == measure) && more:
		return errorAt(v, "%s takes no kind or key", word)
	case verb == operate:
		u.operate = true
	case verb == measure:
		u.measure = true
	default:
		p := pattern{text: rest}
		p.text, p.prefix = strings.CutSuffix(rest, "*")
		if err := p.check(v); err != nil {
			return err
		}
		u.reads = append(u.reads, p)
		if verb == write {
			u.writes = append(u.writes, p)
		}
	}
	u.lines = append(u.lines, v.Value)
	return nil
}

var (
	// kindName matches the characters that package grains allows in the name of a kind.
	kindName = regexp.MustCompile(`^[\w.]+$`)
	// secondRight matches a key that ends with a separator, or has another right after one. YAML joins the lines of
	// a list with spaces if their dashes are missing or misaligned.
	secondRight = regexp.MustCompile(`[,;\n]$|[\s,;](operate|metrics)([,;\n]|$)|[\s,;](read|write) ($|(counter|map|lock|\w*[A-Z.][\w.]*)( |$))`)
)

// check rejects a pattern that would match nothing, or that is probably a mistake.
func (p pattern) check(v *yaml.Node) error {
	kind, key, whole := strings.Cut(p.text, " ")
	own := strings.Contains(kind, ".") || strings.ToLower(kind) != kind // the rule that package grains uses for the names of user-defined kinds
	switch {
	case strings.Contains(p.text, "*"):
		return errorAt(v, "%q: * is allowed only at the end", v.Value)
	case p.prefix && p.text == "":
		return nil // all keys of all kinds
	case kind != handles.KindCounter && kind != handles.KindMap && kind != handles.KindLock && !own:
		return errorAt(v, "%q: unknown kind %q; use counter, map, lock or one of your own kinds", v.Value, kind)
	case !kindName.MatchString(kind):
		return errorAt(v, "%q: no kind can be named %q; write one kind, a space and the key, as in 'Order *'", v.Value, kind)
	case secondRight.MatchString(key):
		return errorAt(v, "%q seems to be more than one right; write each on a line of its own, after a dash and with the same indentation", v.Value)
	case placeholder.Check(key) != nil:
		return errorAt(v, "%q: %v", v.Value, placeholder.Check(key))
	case !whole && (!p.prefix || !own), whole && key == "" && !p.prefix:
		return errorAt(v, "%q: a key is missing; write '%s *' for all keys", v.Value, kind)
	case strings.HasPrefix(key, " "):
		return errorAt(v, "%q: there are two spaces before the key", v.Value)
	default:
		return nil
	}
}
