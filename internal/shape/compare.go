package shape

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// conflict is one way in which a value's shape cannot read an earlier one.
type conflict struct {
	site

	was, is  string
	upgraded bool // the version is read by an upgrade
}

// site identifies a conflict by the earlier shape alone.
type site struct {
	problem problem
	version uint32
	path    string
}

type problem uint8

const (
	retyped  problem = iota
	removed          // a field or a collection
	shadowed         // by a new field whose name differs only in case
	rekeyed
	skipped  // an earlier version has no upgrade
	outdated // a later version has been deployed
)

// compare returns the conflicts between two shapes of one place. now is nil if the place is gone.
func compare(old, now *Value) (found []conflict) {
	switch {
	case now == nil && old.Place == Collection:
		return []conflict{{site: site{problem: removed, path: Root}}}
	case now == nil: // messages wait for a missing method, and are reported
		return nil
	case now.Key != old.Key:
		return []conflict{{site: site{problem: rekeyed, path: Root}, was: old.Key, is: now.Key}}
	}
	var current uint32
	for version := range now.Versions {
		current = max(current, version)
	}
	for _, version := range slices.Sorted(maps.Keys(old.Versions)) {
		c := comparison{old: old.Versions[version], now: now.Versions[version], version: version, seen: make(map[[2]string]bool)}
		c.upgraded = version < current && c.now != nil
		switch was, is := c.old[MessageName], c.now[MessageName]; {
		case version <= now.Retired: // see History.CheckRetired
		case version > current:
			c.report(outdated, Root, "", strconv.Itoa(int(current)))
		case c.now == nil:
			c.report(skipped, Root, "", "")
		case was != is:
			c.report(retyped, Root, cmp.Or(was, "JSON"), cmp.Or(is, "JSON"))
		default:
			c.parts(Root, Root)
		}
		found = append(found, c.found...)
	}
	return found
}

// comparison walks two types together. Its methods take a path in each type.
type comparison struct {
	old, now Type
	version  uint32
	upgraded bool
	seen     map[[2]string]bool
	found    []conflict
}

func (c *comparison) report(p problem, path, was, is string) {
	c.found = append(c.found, conflict{site: site{p, c.version, path}, was: was, is: is, upgraded: c.upgraded})
}

func (c *comparison) parts(at, to string) {
	from, to := c.old.resolve(at), c.now.resolve(to)
	if c.seen[[2]string{from, to}] {
		return
	}
	c.seen[[2]string{from, to}] = true
	switch was, is := c.old[from], c.now[to]; {
	case was == Custom || is == Custom:
	case !holds(is, was):
		c.report(retyped, at, was, is)
	case was == Struct:
		c.structs(from, to)
	case was == message:
		c.messages(from, to)
	case c.old[from+Elements] != "":
		if was == Map && c.now[to+Keys] != "string" { // JSON stores every key as a string
			c.parts(from+Keys, to+Keys)
		}
		c.parts(from+Elements, to+Elements)
	}
}

// structs matches fields as encoding/json does, which ignores case if no name is equal.
func (c *comparison) structs(from, to string) {
	old, now := c.old.fields(from), c.now.fields(to)
	for _, name := range old {
		var takers []string
		for _, n := range now {
			if n == name || (strings.EqualFold(n, name) && !slices.Contains(old, n)) {
				takers = append(takers, n)
			}
		}
		switch at := from + "." + name; len(takers) {
		case 0:
			c.report(removed, at, name, "")
		case 1:
			c.parts(at, to+"."+takers[0])
		default:
			c.report(shadowed, at, name, strings.Join(takers, " and "))
		}
	}
}

// messages matches fields by their numbers. A field may be removed, because a rename looks different.
func (c *comparison) messages(from, to string) {
	now := c.now.fields(to)
	sources := make(map[string]string) // each oneof can take only one earlier field or oneof
	for _, field := range c.old.fields(from) {
		name, number, _ := strings.Cut(field, "#")
		if i := slices.IndexFunc(now, func(n string) bool { return strings.HasSuffix(n, "#"+number) }); i >= 0 {
			c.parts(from+"."+field, to+"."+now[i])
			source, oneof := cmp.Or(c.old[oneofOf+from+"."+field], field), c.now[oneofOf+to+"."+now[i]]
			if other := sources[oneof]; oneof != "" && other != "" && other != source {
				c.report(retyped, from+"."+field, "a field beside "+other, "its alternative in the oneof "+oneof)
			}
			sources[oneof] = source
		} else if i := slices.IndexFunc(now, func(n string) bool { return strings.HasPrefix(n, name+"#") }); i >= 0 {
			c.report(retyped, from+"."+field, field, now[i])
		}
	}
}

// resolve returns the path of the first occurrence of a part.
func (t Type) resolve(path string) string {
	if strings.HasPrefix(t[path], Root) {
		return t[path]
	}
	return path
}

// fields returns the sorted names of the fields of a struct or a message.
func (t Type) fields(of string) (names []string) {
	for path := range t {
		if name, ok := strings.CutPrefix(path, of+"."); ok && !strings.Contains(name, ".") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// wider lists the next forms that can hold every stored value of a form.
var wider = map[string][]string{
	"int8":    {"int16"},
	"int16":   {"int32", "float32"},
	"int32":   {"int64", "float64"},
	"uint8":   {"uint16", "int16"},
	"uint16":  {"uint32", "int32", "float32"},
	"uint32":  {"uint64", "int64", "float64"},
	"float32": {"float64"},
	"time":    {"string"},
	"sint32":  {"sint64"},
	"string":  {"bytes"}, // only protobuf has the form bytes
}

// holds reports whether a form can hold every stored value of an earlier form.
func holds(is, was string) bool {
	if length, ok := strings.CutPrefix(was, Array); ok {
		before, _ := strconv.Atoi(length)
		after, err := strconv.Atoi(strings.TrimPrefix(is, Array))
		return is == List || (err == nil && after >= before)
	}
	if scalar, ok := strings.CutPrefix(was, Quoted); ok {
		return strings.HasPrefix(is, Quoted) && holds(is[len(Quoted):], scalar)
	}
	return is == was || slices.ContainsFunc(wider[was], func(next string) bool { return holds(is, next) })
}
