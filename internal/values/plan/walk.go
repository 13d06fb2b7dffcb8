package plan

import (
	"reflect"
	"sync"
)

// This file supports the walks that use package reflect, because they enter the types that a plan does not describe.

// A typeSearch finds the types whose values can contain, or refer to, a value of a matching type.
type typeSearch struct {
	matches func(reflect.Type) bool
	results sync.Map // maps reflect.Type to bool
}

func (s *typeSearch) finds(t reflect.Type) bool {
	found, ok := s.results.Load(t)
	if !ok {
		found = s.search(t, make(map[reflect.Type]bool))
		s.results.Store(t, found)
	}
	return found == true
}

func (s *typeSearch) search(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	if s.matches(t) {
		return true
	}
	switch t.Kind() {
	case reflect.Map:
		return s.search(t.Key(), seen) || s.search(t.Elem(), seen)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return s.search(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if t != timeType && s.search(f.Type, seen) {
				return true
			}
		}
	default:
	}
	return false
}

// visited holds the references that a walk has followed.
type visited map[visit]bool

type visit struct {
	typ     reflect.Type
	address uintptr
	length  int // of a slice
}

// enter reports whether a walk should look into v. That is false for a reference that is nil or has been followed.
func (seen *visited) enter(v reflect.Value) bool {
	if !isReference(v.Kind()) {
		return true
	}
	here := visit{typ: v.Type(), address: v.Pointer()}
	if v.Kind() == reflect.Slice {
		here.length = v.Len()
	}
	if v.IsNil() || (*seen)[here] {
		return false
	}
	if *seen == nil {
		*seen = make(visited)
	}
	(*seen)[here] = true
	return true
}

func isReference(k reflect.Kind) bool {
	return k == reflect.Pointer || k == reflect.Slice || k == reflect.Map
}

// exposed returns an addressable value in a form that can be set, even if it is an unexported field.
func exposed(v reflect.Value) reflect.Value {
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
}

// changeValues calls change with an addressable copy of each value of a map, and stores that copy.
func changeValues(m reflect.Value, change func(key, value reflect.Value)) {
	value := reflect.New(m.Type().Elem()).Elem()
	for key, stored := range m.Seq2() {
		value.Set(stored)
		change(key, value)
		m.SetMapIndex(key, value)
	}
}
