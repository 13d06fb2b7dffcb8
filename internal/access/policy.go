package access

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"encoding/hex"
	"time"
)

// anonymous is the user who shows neither a token nor a certificate of a user.
const anonymous = "anonymous"

// Policy is what an access file says. It is immutable.
type Policy struct {
	// Enforce is false where refusals are only logged and counted.
	Enforce bool
	// Version names what the file says, to compare those of several nodes.
	Version string
	users   []*user // as in the file
	// secrets finds the secrets by their first bytes.
	secrets      map[uint64][]secret
	certificates map[string]*user // by name
	anonymous    *user
}

type digest [sha256.Size]byte

func (d *digest) head() uint64 { return binary.LittleEndian.Uint64(d[:]) }

type secret struct {
	digest digest
	of     *user
}

// user is an entry of the file.
type user struct {
	name         string
	secrets      []digest
	certificates []string
	until        time.Time // the first moment that is too late; zero is never
	reads        patterns  // of read and write
	writes       patterns
	operate      bool
	measure      bool
	lines        []string // the rights as written
	// keys has the reads and writes of each built-in kind, without its name.
	keys [len(builtIn)]struct{ reads, writes patterns }
}

// has reports whether the user has a right.
func (u *user) has(r *right) bool {
	switch r.verb {
	case read:
		return u.reads.cover(r.kind, r.key, r.all)
	case write:
		return u.writes.cover(r.kind, r.key, r.all)
	case operate:
		return u.operate
	case measure:
		return u.measure || u.operate
	case known:
		return u.operate || u.measure || len(u.reads) > 0
	case anything:
		return true
	default:
		return false
	}
}

func (u *user) ended(now time.Time) bool { return !u.until.IsZero() && !now.Before(u.until) }

// bySecret finds the user of a secret; nil for none.
func (p *Policy) bySecret(d *digest) (found *user) {
	for _, s := range p.secrets[d.head()] {
		if subtle.ConstantTimeCompare(s.digest[:], d[:]) == 1 {
			found = s.of
		}
	}
	return found
}

// compile prepares the rights for questions.
func (u *user) compile() {
	u.reads, u.writes = compile(u.reads), compile(u.writes)
	for i, kind := range builtIn {
		u.keys[i].reads, u.keys[i].writes = u.reads.within(kind), u.writes.within(kind)
	}
}

// hasKey is has for the key of a need of a built-in kind, at a fraction of the price.
func (u *user) hasKey(n *Need, key string) bool {
	of := &u.keys[n.built-1]
	if n.verb == write {
		return of.writes.cover("", key, false)
	}
	return of.reads.cover("", key, false)
}

// index makes the policy's maps from its users.
func (p *Policy) index() {
	p.secrets, p.certificates, p.anonymous = make(map[uint64][]secret), make(map[string]*user), new(user)
	for _, u := range p.users {
		for _, d := range u.secrets {
			p.secrets[d.head()] = append(p.secrets[d.head()], secret{d, u})
		}
		for _, name := range u.certificates {
			p.certificates[name] = u
		}
		if u.name == anonymous {
			p.anonymous = u
		}
	}
	if p.anonymous.name == "" {
		p.anonymous.name = anonymous
	}
}

const (
	digestPrefix = "sha256:"
	tokenPrefix  = "quern_"
)

// Digest returns what stands for a token in an access file.
func Digest(token string) string {
	d := sha256.Sum256([]byte(token))
	return digestPrefix + hex.EncodeToString(d[:])
}
