package grains

import (
	"cmp"
	"slices"

	"github.com/quern-io/quern/internal/shape"
)

// Drops declares that fields or collections were removed on purpose, and returns k. Without it, a node
// refuses to start if stored data has lost its field, because the field may only have been renamed.
// The node's error gives the path to pass, such as "state.Email". The data stays in the store. The
// declaration can be deleted once the program has been rolled out everywhere.
func (k *Kind) Drops(paths ...string) *Kind {
	k.dropped = append(k.dropped, paths...)
	return k
}

// Shape implements kind.Declarer.
func (m *machine) Shape() shape.Kind {
	values := []shape.Value{{Place: shape.State, Versions: m.states.shapes(), Retired: m.states.retired}}
	for _, c := range m.collections {
		values = append(values, shape.Value{Place: shape.Collection, Name: c.Name, Key: string(c.KeyType), Versions: c.values.shapes(), Retired: c.values.retired})
	}
	add := func(place shape.Place, name string, v *versions) {
		types := v.shapes()
		for _, t := range types {
			delete(t, shape.MessageName) // it is not stored
		}
		values = append(values, shape.Value{Place: place, Name: name, Versions: types, Retired: v.retired})
	}
	var converted []string
	for _, h := range m.handlers {
		if h.write {
			add(shape.Request, h.name, &h.requests)
			add(shape.Reply, h.name, &h.replies)
		}
		if m.takesUpgradedFeed(h.method) {
			converted = append(converted, h.name)
		}
	}
	for _, task := range m.tasks {
		add(shape.Task, task.name, &task.requests)
		add(shape.Result, task.name, &task.replies)
	}
	slices.SortFunc(values, func(a, b shape.Value) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Place, b.Place)) })
	return shape.Kind{Name: string(m.stored), Values: values, Dropped: m.dropped, Converted: converted}
}

// takesUpgradedFeed reports whether a method can subscribe to a feed that has upgrades.
func (m *machine) takesUpgradedFeed(to *method) bool {
	return slices.ContainsFunc(m.program, func(k *Kind) bool {
		return slices.ContainsFunc(k.kept, func(c kept) bool { return c.values.version > 1 && c.feeds(to) })
	})
}

func (v *versions) shapes() map[uint32]shape.Type {
	all := map[uint32]shape.Type{v.version: v.shape()}
	for version, u := range v.upgrades {
		all[version] = u.old.shape()
	}
	return all
}

func (t *storedType) shape() shape.Type {
	s := t.coder.shape()
	if t.coder.message {
		s[shape.MessageName] = string(t.descriptor().FullName())
	}
	return s
}

func (c *coder) shape() shape.Type {
	if c.message {
		return shape.OfMessage(c.newMessage().ProtoReflect().Descriptor())
	}
	return c.plan.Shape()
}
