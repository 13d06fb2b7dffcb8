package main

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
)

const (
	maxName     = 32 // characters
	minPassword = 8  // bytes
	maxSessions = 10 // per user
	cookieName  = "chat_session"

	WrongPassword = failure.Refusal("WRONG_PASSWORD")
)

// hashRounds makes it slow to guess a password from its hash.
var hashRounds = 600_000

// User is the state of a user's account. The grain's key is the user's name. Only the code in this
// file calls the grain: it has no route.
//
//quern:kind
type User struct {
	Salt     string
	Password []byte   // a hash of the password
	Sessions []string // hashes of the tokens in the user's cookies
}

// LogIn checks a password and returns the token of a new session. The first login under a name sets
// the password. The handler is slow, so that hashing does not delay other grains.
func (u *User) LogIn(_ *grains.SlowTurn, password string) (token string, _ error) {
	if u.Salt == "" {
		if len(password) < minPassword {
			return "", BadText.Refuse("the password is too short: %d bytes, minimum %d", len(password), minPassword)
		}
		u.Salt = rand.Text()
	}
	hash, err := pbkdf2.Key(sha256.New, password, []byte(u.Salt), hashRounds, sha256.Size)
	if err != nil {
		return "", err
	}
	if u.Password != nil && subtle.ConstantTimeCompare(hash, u.Password) != 1 {
		return "", WrongPassword.Refuse("this name is taken, and has another password")
	}
	token = rand.Text()
	u.Password, u.Sessions = hash, append(u.Sessions[max(0, len(u.Sessions)+1-maxSessions):], digest(token))
	return token, nil
}

// LogOut ends a session.
func (u *User) LogOut(_ *grains.Turn, token string) {
	u.Sessions = slices.DeleteFunc(u.Sessions, func(s string) bool { return s == digest(token) })
}

// LoggedIn reports whether a token belongs to one of the user's sessions.
func (u *User) LoggedIn(_ *grains.View, token string) bool {
	return slices.Contains(u.Sessions, digest(token))
}

func digest(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// sessions handles the login of browsers. A browser's cookie holds a token and the user's name.
type sessions struct{ node handles.Invoker }

// identify tells the node which user has sent a request.
func (s sessions) identify(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, err := s.user(r)
		if err != nil {
			http.Error(w, "cannot check the session", http.StatusServiceUnavailable) // the page retries
			return
		}
		next.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), name)))
	})
}

// user returns the name of the user who has sent a request, or an empty string if the request has no
// valid cookie.
func (s sessions) user(r *http.Request) (string, error) {
	token, name := readCookie(r)
	if name == "" {
		return "", nil
	}
	if valid, err := UserAt(s.node, name).LoggedIn(r.Context(), token); !valid {
		return "", err
	}
	return name, nil
}

// me replies with the name of the user.
func (s sessions) me(_ http.ResponseWriter, r *http.Request, _ struct{}) (string, error) {
	return s.user(r)
}

// logIn starts a session, and replies with the name of the user.
func (s sessions) logIn(w http.ResponseWriter, r *http.Request, in struct{ Name, Password string }) (string, error) {
	name := strings.Join(strings.Fields(in.Name), " ") // names that differ only in their spaces would look the same
	if err := checkText("name", name, maxName); err != nil {
		return "", err
	}
	token, err := UserAt(s.node, name).LogIn(r.Context(), in.Password)
	if err != nil {
		return "", err
	}
	setCookie(w, r, token+":"+url.QueryEscape(name), 0)
	return name, nil
}

// logOut ends the request's session.
func (s sessions) logOut(w http.ResponseWriter, r *http.Request, _ struct{}) (string, error) {
	if token, name := readCookie(r); name != "" {
		if err := UserAt(s.node, name).LogOut(r.Context(), token); err != nil {
			return "", err
		}
	}
	setCookie(w, r, "", -1)
	return "", nil
}

func setCookie(w http.ResponseWriter, r *http.Request, value string, maxAge int) {
	//nolint:gosec // Secure is set whenever the page is served over TLS
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: value, Path: "/", MaxAge: maxAge, HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteStrictMode})
}

// readCookie returns empty strings if the request has no well-formed cookie.
func readCookie(r *http.Request) (token, name string) {
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return "", ""
	}
	token, name, _ = strings.Cut(cookie.Value, ":")
	if name, err = url.QueryUnescape(name); err != nil || keyspace.Check(name) != nil {
		return "", ""
	}
	return token, name
}
