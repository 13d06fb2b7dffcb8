package grains

import "github.com/quern-io/quern/internal/kind"

// API implements kind.Declarer.
func (m *machine) API() kind.API {
	api := kind.API{Name: string(m.name), Feeds: publicFeeds(m.collections)}
	for _, h := range m.handlers {
		api.Methods = append(api.Methods, kind.Signature{
			Name: h.name, Write: h.write, Slow: h.slow != nil, Internal: h.internal, Request: h.request.goType, Reply: h.reply.goType,
		})
	}
	return api
}

func publicFeeds(all []*collection) (feeds []kind.PublicFeed) {
	for _, c := range all {
		if c.public {
			feeds = append(feeds, kind.PublicFeed{Name: c.Name, Value: c.values.coder.goType})
		}
	}
	return feeds
}
