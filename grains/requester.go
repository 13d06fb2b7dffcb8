package grains

import (
	"maps"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// Requester is what the messages and tasks of a turn inherit from it: the user, the metadata, and the W3C
// trace context. A grain can store a Requester, and act for it in a later turn; see [OnBehalfOf].
//
// Audience: libraries.
type Requester struct {
	User        string            `json:",omitempty"`
	Meta        map[string]string `json:",omitempty"`
	TraceParent string            `json:",omitempty"`
	TraceState  string            `json:",omitempty"`
}

// Requester returns the requester of the call or the message.
//
// Audience: libraries.
func (v *View) Requester() Requester {
	v.info.Observe()
	info := v.info.Copy()
	r := Requester{User: info.User, TraceParent: info.TraceParent, TraceState: info.TraceState}
	if info.Meta != "" {
		r.Meta = maps.Collect(info.Meta.All())
	}
	return r
}

// OnBehalfOf gives a message, a reminder or a task the requester r instead of the turn's own, even if r is the
// zero value. The turn fails if r breaks the rules of [WithUser] or [WithMeta].
//
// Audience: libraries.
func OnBehalfOf(r Requester) SendOption { return SendOption{is: optionRequester, requester: &r} }

// encode returns the value of kind.Message.Info.
func (r *Requester) encode() ([]byte, error) {
	var info callinfo.Info
	info.Extend() // a slow handler or a task may have made the call
	info.SetUser(r.User)
	info.SetTrace(r.TraceParent, r.TraceState)
	for key, value := range r.Meta {
		info.SetMeta(key, value)
	}
	if err := info.Err(); err != nil {
		return nil, err
	}
	return info.AppendStored([]byte{}), nil
}
