package shape

import (
	"slices"
	"strings"
)

// cutKeyField splits an element of Value.KeyFields.
func cutKeyField(field string) (name, form string) {
	space := strings.LastIndexByte(field, ' ')
	return field[:max(0, space)], field[space+1:]
}

// compareKeys returns the conflict between the keys of two shapes of a table or an index, if there is one.
// Keys are stored by position, so a field may get another name, but not another position.
func compareKeys(old, now *Value) []conflict {
	if old.Key != now.Key {
		return []conflict{{problem: rekeyed, path: Root, was: old.Key, is: now.Key}}
	}
	if len(old.KeyFields) != len(now.KeyFields) { // one of the shapes is an outline
		return nil
	}
	differ := func(p problem) []conflict {
		return []conflict{{problem: p, path: Root, was: strings.Join(old.KeyFields, ", "), is: strings.Join(now.KeyFields, ", ")}}
	}
	var names []string
	for _, field := range now.KeyFields {
		name, _ := cutKeyField(field)
		names = append(names, name)
	}
	var renamed []string // the encodings of the renamed fields, such as int
	encodings := strings.Split(old.Key, ",")
	for i, field := range old.KeyFields {
		name, was := cutKeyField(field)
		_, is := cutKeyField(now.KeyFields[i])
		if !holds(is, was) || (name != names[i] && slices.Contains(names, name)) {
			return differ(rekeyed)
		}
		if name != names[i] && i < len(encodings) {
			renamed = append(renamed, encodings[i])
		}
	}
	slices.Sort(renamed)
	if n := len(renamed); len(slices.Compact(renamed)) < n {
		return differ(confusable)
	}
	return nil
}
