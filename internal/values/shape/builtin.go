package shape

import (
	"maps"
	"reflect"
	"slices"
)

// AddBuiltin records which fields of one version Quern has declared, by their paths in the detailed type.
func (k *Kind) AddBuiltin(v *Value, version uint32, paths []string) {
	for _, path := range paths {
		k.builtinFields = append(k.builtinFields, goNameKey(v, version, path))
	}
}

// sameOwnTypes reports whether k differs from an earlier shape only in the fields, places and indexes that Quern
// has added.
func (k *Kind) sameOwnTypes(old *Kind) bool {
	if !old.Detailed || k.Alias != old.Alias || (!k.Builtin && !reflect.DeepEqual(k.Indexes, old.Indexes)) {
		return false
	}
	for _, was := range old.Values {
		if now := k.find(&was); now == nil || !k.extends(now, &was) {
			return false
		}
	}
	// Each step and signal of a program has an inner place.
	return !slices.ContainsFunc(k.Values, func(v Value) bool { return old.find(&v) == nil && (!k.Builtin || v.Place == Inner) })
}

// extends reports whether a place is unchanged, apart from new fields that Quern has declared.
func (k *Kind) extends(now, old *Value) bool {
	if sameValue(now, old, true) {
		return true
	}
	sameVersions := now.Retired == old.Retired && maps.EqualFunc(now.Versions, old.Versions, func(_, _ Type) bool { return true })
	if !sameVersions || len(compare(old, now)) > 0 {
		return false
	}
	added := compare(now, old) // a return to the old shape would remove them
	return len(added) > 0 && !slices.ContainsFunc(added, func(c conflict) bool {
		return c.problem != removed || !slices.Contains(k.builtinFields, goNameKey(now, c.version, c.first))
	})
}
