package grainstest

import (
	"math"
	"reflect"
)

// overwritten is the text that replaces the strings in a request after the request's handler has
// returned.
const overwritten = "overwritten after its call"

// overwrite clobbers all memory that a copy of v would share with v, which is everything reachable
// through v's pointers, slices and maps.
func overwrite(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			overwrite(v.Elem())
		}
	case reflect.Struct:
		for f, field := range v.Fields() {
			if f.IsExported() {
				overwrite(field)
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			overwrite(v.Index(i))
		}
	case reflect.Map:
		for _, member := range v.Seq2() {
			overwrite(member)
		}
		v.Clear()
	default:
		if v.CanSet() {
			overwritePlain(v)
		}
	}
}

func overwritePlain(v reflect.Value) {
	switch {
	case v.Kind() == reflect.String:
		v.SetString(overwritten)
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case v.CanInt():
		v.SetInt(-1)
	case v.CanUint():
		v.SetUint(math.MaxUint64)
	case v.CanFloat():
		v.SetFloat(math.NaN())
	}
}
