package grains

import (
	"maps"
	"reflect"
	"slices"

	"github.com/quern-io/quern/internal/kind"
)

// Describe sets the description of the method's operation in OpenAPI. It changes the declaration for all
// copies of m, so call it where m is declared. It returns m.
//
// Audience: generated code.
func (m WriteMethod[Q, A]) Describe(text string) WriteMethod[Q, A] {
	m.to.setDescription(text)
	return m
}

// Describe is like [WriteMethod.Describe]. It changes the declaration for all copies of m, and returns m.
//
// Audience: generated code.
func (m ReadMethod[Q, A]) Describe(text string) ReadMethod[Q, A] {
	m.to.setDescription(text)
	return m
}

func (m *method) setDescription(text string) {
	m.change(m, "Describe", func() bool { return m.description == text }, func() { m.description = text })
}

// Describe sets the description of the kind's tag in OpenAPI. It changes k, and returns it.
//
// Audience: generated code.
func (k *Kind) Describe(text string) *Kind {
	return k.change(func() { k.description = text })
}

// DescribeType sets the descriptions of the struct type T and of its fields in OpenAPI. The keys of fields
// are the Go names of fields that T itself declares, so describe an embedded struct separately. Any other
// key makes the kind's declaration invalid.
//
// A document has the descriptions only if it lists the kind and needs T. If a kind describes a type twice,
// the last description applies.
//
// Audience: generated code.
func DescribeType[S, T any](text string, fields map[string]string) Part[S] {
	d := &kind.TypeDescription{Type: reflect.TypeFor[T](), Text: text, Fields: maps.Clone(fields)}
	return Part[S]{part: part{description: d, site: caller()}}
}

func (m *machine) addDescription(d kind.TypeDescription, site string, report func(site, format string, args ...any)) {
	if d.Type.Kind() != reflect.Struct {
		report(site, "%s describes %v, which is not a struct; pass a struct type to DescribeType", m.name, d.Type)
		return
	}
	for _, name := range slices.Sorted(maps.Keys(d.Fields)) {
		if f, ok := d.Type.FieldByName(name); !ok || len(f.Index) > 1 {
			report(site, "%s describes the field %q, which %v does not declare; run quern generate, or, in code of your own, use the field's Go name", m.name, name, d.Type)
		}
	}
	m.types = append(m.types, d)
}
