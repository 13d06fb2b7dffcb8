package grains

import (
	"reflect"

	"github.com/quern-io/quern/internal/kind"
)

// API implements kind.Declarer.
func (m *machine) API() kind.API {
	api := kind.API{Name: string(m.name), State: m.form.goType, Indexes: m.declared, PublicQueries: m.publicQueries}
	api.Description, api.Types = m.description, m.types
	if m.form.message {
		api.State = reflect.PointerTo(api.State)
	}
	for _, h := range m.handlers {
		api.Methods = append(api.Methods, kind.Signature{
			Name: h.name, Write: h.write, Slow: h.slow != nil, Internal: h.internal, Request: h.request.goType, Reply: h.reply.goType,
			Refusals: h.refusals, Reacher: h.method, Description: h.description, Repeatable: h.repeatable, Query: h.query != nil,
			Switch: h.isSwitch,
		})
	}
	for _, c := range m.collections {
		if c.public {
			api.Feeds = append(api.Feeds, kind.PublicFeed{Name: c.Name, Value: c.values.coder.goType})
		}
	}
	return api
}
