package server

import (
	"github.com/quern-io/quern/internal/callinfo"
)

// certifiedUser returns an Info that holds only the first name in the client's certificate, or nil
// if the client has no certificate. The name is the client's user if the node has no access file.
func (i *connInfo) certifiedUser() *callinfo.Info {
	if len(i.names) == 0 {
		return nil
	}
	user := new(callinfo.Info)
	if user.SetUser(i.names[0]); user.Err() != nil {
		return nil
	}
	return user
}

// withUser combines a client's claims with an Info that holds only the client's user. Either may be
// nil.
func withUser(claims, user *callinfo.Info) *callinfo.Info {
	switch {
	case claims == nil:
		return user
	case user == nil:
		return claims
	}
	both := claims.Copy()
	both.User = user.User
	return &both
}
