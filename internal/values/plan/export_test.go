package plan

import "reflect"

// WithoutShortcuts returns a plan that sorts the text of every object, and decodes the output of every
// marshaler, to get the canonical form.
func WithoutShortcuts(t reflect.Type) *Plan {
	p := newPlan(t)
	for _, n := range p.compiler.nodes {
		n.sorted = nil
		if n.marshaler != nil {
			n.marshaler.byValue = false
		}
	}
	return p
}
