package shape

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// History holds the shapes that have been deployed, of any kinds, in the order of their first use.
type History []Kind

// Has reports whether the history has a shape, and no later shape of its kind has other retired versions.
// A rollback across a retirement must be recorded, because it can store a retired version again.
func (h History) Has(k Kind) bool {
	for _, old := range slices.Backward(h) {
		switch {
		case old.Name != k.Name:
		case reflect.DeepEqual(old.Values, k.Values):
			return true
		case len(k.retiredBeyond(&old)) > 0 || len(old.retiredBeyond(&k)) > 0:
			return false
		}
	}
	return false
}

// retiredBeyond returns the places in which k has retired a version that another shape has not.
func (k *Kind) retiredBeyond(other *Kind) (places []*Value) {
	for i := range k.Values {
		v := &k.Values[i]
		if o := other.find(v); v.Retired > 0 && (o == nil || o.Retired < v.Retired) {
			places = append(places, v)
		}
	}
	return places
}

// CheckRetired returns an error for each place that still has values of a version that the kind has retired.
// The function stored reports whether there are any. It is not called for the versions that the latest
// shape has retired too.
func (h History) CheckRetired(k Kind, stored func(*Value) bool) (wrong error) {
	var latest Kind
	for _, old := range h {
		if old.Name == k.Name {
			latest = old
		}
	}
	for _, v := range k.retiredBeyond(&latest) {
		fix := "keep the upgrade until quern grain versions " + k.Name + " shows none"
		if v.Place == State || v.Place == Collection {
			fix = "keep the upgrade, and first run quern grain migrate " + k.Name + " --wait"
		}
		if stored(v) {
			wrong = errors.Join(wrong, fmt.Errorf("%s: %s still has values of version %d or below, which the program has retired; %s", k.Name, v.Label(), v.Retired, fix))
		}
	}
	return wrong
}

// Check returns an error for each way in which a kind would misread or lose the data of an earlier
// shape. The function stored reports whether a place has data; it is called only for places with errors.
//
// Data outlives the program that wrote it, so every earlier shape counts. But no change is reported
// twice: a place may return to any shape that it has had, and may differ from an earlier shape in the
// ways in which the latest shape does.
func (h History) Check(k Kind, stored func(*Value) bool) error {
	h = slices.DeleteFunc(slices.Clone(h), func(old Kind) bool { return old.Name != k.Name })
	if slices.ContainsFunc(h, func(old Kind) bool { return reflect.DeepEqual(old.Values, k.Values) }) {
		return nil
	}
	var wrong []error
	var checked Kind
	for _, earlier := range h {
		for _, place := range earlier.Values {
			if checked.find(&place) != nil {
				continue
			}
			checked.Values = append(checked.Values, place)
			if found := h.checkPlace(&k, &place); len(found) > 0 && stored(&place) {
				wrong = append(wrong, errors.New(strings.Join(found, "\n")))
			}
		}
	}
	return errors.Join(wrong...)
}

// checkPlace describes the conflicts in one place that nobody has accepted. The history must have only
// the shapes of the kind k.
func (h History) checkPlace(k *Kind, place *Value) (found []string) {
	var past []*Value // without repetitions, so that a rollback does not count as the latest shape
	isPast := func(v *Value) bool {
		return slices.ContainsFunc(past, func(p *Value) bool { return reflect.DeepEqual(p, v) })
	}
	for _, earlier := range h {
		if v := earlier.find(place); v != nil && !isPast(v) {
			past = append(past, v)
		}
	}
	now := k.find(place)
	if isPast(now) || (now == nil && h[len(h)-1].find(place) == nil) {
		return nil
	}
	for _, old := range past {
		accepted := compare(old, past[len(past)-1])
		for _, c := range compare(old, now) {
			dropped := c.problem == removed && slices.Contains(k.Dropped, c.name(old))
			if !dropped && !slices.ContainsFunc(accepted, func(a conflict) bool { return a.site == c.site }) {
				found = append(found, k.Name+": "+c.describe(old))
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// find returns the kind's value in the same place as v, or nil.
func (k *Kind) find(v *Value) *Value {
	if i := slices.IndexFunc(k.Values, func(o Value) bool { return o.Place == v.Place && o.Name == v.Name }); i >= 0 {
		return &k.Values[i]
	}
	return nil
}

// name returns the name by which users know the conflict's field.
func (c *conflict) name(of *Value) string { return of.Label() + c.path[len(Root):] }

// describe explains a conflict and its fix.
func (c *conflict) describe(of *Value) string {
	name := c.name(of)
	var convert string
	switch {
	case c.upgraded:
		convert = fmt.Sprintf("give the upgrade from version %d the type that was stored", c.version)
	case of.Place == State:
		convert = fmt.Sprintf("declare Upgrade(%d, …)", c.version)
	case of.Place == Collection:
		convert = fmt.Sprintf("declare UpgradeValue(%d, …)", c.version)
	case of.Place == Request, of.Place == Task:
		convert = fmt.Sprintf("declare %s.UpgradeRequest(UpgradeValue(%d, …))", of.Name, c.version)
	default:
		convert = fmt.Sprintf("declare %s.UpgradeReply(UpgradeValue(%d, …))", of.Name, c.version)
	}
	switch {
	case c.problem == removed && c.path == Root:
		return fmt.Sprintf("the collection %s is gone; pass it to Keeps, or declare Drops(%q)", name, name)
	case c.problem == removed:
		return fmt.Sprintf(`%s is gone; if you renamed it, tag it json:%q; if you removed it, declare Drops(%q); otherwise %s`, name, c.was, name, convert)
	case c.problem == shadowed:
		return fmt.Sprintf("%s matches the fields %s, which differ only in case and can be confused; give the new field another name in a json tag", name, c.is)
	case c.problem == rekeyed:
		return fmt.Sprintf("%s is stored with the keys (%s), but now has the keys (%s); declare a collection with a new name", name, c.was, c.is)
	case c.problem == skipped:
		return fmt.Sprintf("%s may be stored in version %d, which has no upgrade; %s", name, c.version, convert)
	case c.problem == outdated:
		return fmt.Sprintf("%s may be stored in version %d, but the program has only reached version %s; keep the upgrade from version %d, or replace it with a Retire or a RetireValue", name, c.version, c.is, c.version-1)
	default:
		return fmt.Sprintf("%s is stored as %s, but would be read as %s; undo the change, or %s", name, c.was, c.is, convert)
	}
}
