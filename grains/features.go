package grains

import (
	"reflect"
	"unsafe"
)

// A node ignores the fields of a request that its release does not know. If that would do harm, Quern's own packages
// give the field a featureTag that names a feature of the cluster; see docs/adr/0037-features.md. If such a field is set:
//
//   - A message uses the feature, so its turn fails with STATE_TOO_NEW while any node lacks that.
//   - A call is strict, so a node that lacks the field refuses it. A client cannot see the cluster's features.
//
// The tagged fields of one request must name the same feature.
const featureTag = "quernfeature"

// HasFeature reports whether all nodes of the cluster support a feature, which is a form of stored data that
// earlier releases cannot handle. It does not make the cluster record the feature.
//
// Audience: libraries.
func (v *View) HasFeature(name string) bool { return v.turn.HasFeature(name) }

// gatedField is a field of a request that has a featureTag.
type gatedField struct {
	index   []int
	feature string
}

func gatedFieldsOf(request reflect.Type) (gated []gatedField) {
	if request.Kind() != reflect.Struct {
		return nil
	}
	for _, f := range reflect.VisibleFields(request) {
		if feature := f.Tag.Get(featureTag); feature != "" {
			gated = append(gated, gatedField{f.Index, feature})
		}
	}
	return gated
}

// featureOf returns the feature that the request at an address needs, or "".
func (m *method) featureOf(in unsafe.Pointer) string {
	if m.gated == nil {
		return ""
	}
	return m.findFeature(in)
}

func (m *method) findFeature(in unsafe.Pointer) string {
	request := reflect.NewAt(m.request.goType, in).Elem()
	for _, f := range m.gated {
		if value, err := request.FieldByIndexErr(f.index); err == nil && !value.IsZero() {
			return f.feature
		}
	}
	return ""
}
