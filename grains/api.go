package grains

import "github.com/quern-io/quern/internal/kind"

// API implements kind.Declarer.
func (m *machine) API() kind.API {
	api := kind.API{Name: string(m.name)}
	for _, h := range m.handlers {
		api.Methods = append(api.Methods, kind.Signature{
			Name: h.name, Write: h.write, Slow: h.slow != nil, Internal: h.internal, Request: h.request.goType, Reply: h.reply.goType,
		})
	}
	for _, c := range m.collections {
		if c.public {
			api.Feeds = append(api.Feeds, kind.PublicFeed{Name: c.Name, Value: c.values.coder.goType})
		}
	}
	return api
}
