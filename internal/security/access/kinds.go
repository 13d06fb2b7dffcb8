package access

import (
	"slices"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Describe returns what a caller may know about itself.
func (c *Control) Describe(who *Caller) *quernv1.ListedCaller {
	id := c.identify(who)
	out := &quernv1.ListedCaller{Enforced: id.enforce}
	if id.refusal != nil {
		return out
	}
	out.Rights = slices.Clone(id.user.lines)
	if id.user.name != anonymous {
		out.User = id.user.name
	}
	return out
}

// Visible returns the parts of the given kinds that may be described to a caller, in a new slice. A
// caller sees the methods and feeds that it may use on at least one key. A caller with the right
// "operate" sees everything, including internal methods.
func (c *Control) Visible(who *Caller, apis []kind.API) (visible []kind.API) {
	if !c.Enforced() {
		return slices.Clone(apis)
	}
	id := c.identify(who)
	switch {
	case id.refusal != nil:
		return nil
	case id.user.operate:
		return slices.Clone(apis)
	}
	for _, api := range apis {
		if len(id.user.reads.within(api.Name)) == 0 {
			continue
		}
		writes := len(id.user.writes.within(api.Name)) > 0
		api.Methods = slices.DeleteFunc(slices.Clone(api.Methods), func(m kind.Signature) bool { return m.Internal || (m.Write && !writes) })
		if !id.user.reads.cover(api.Name, "", true) {
			api.Indexes = nil
		}
		visible = append(visible, api)
	}
	return visible
}
