package plan

import (
	"reflect"
	"slices"
)

// This file decides which elements of a changed array keep their unknown members. Only the values before and after
// the change are known. If those leave open which of several equal elements is which, the members are dropped.

// element is an element of an array.
type element struct {
	value   string // the encoding without unknown members
	unknown *Unknown
}

// inherit gives the elements of a changed array the unknown members that they had before.
func inherit(before, after []element) {
	if len(before) != len(after) || !inheritInPlace(before, after) {
		inheritShifted(before, after)
	}
}

// inheritInPlace handles an array whose elements have been changed or exchanged, and reports whether that is the case.
func inheritInPlace(before, after []element) bool {
	var was, is map[string][]int
	for i := range after {
		if after[i].value == before[i].value {
			after[i].unknown = before[i].unknown
			continue
		}
		if was == nil {
			was = positions(before)
			is = positions(after)
		}
		unique := func(e element) bool { return len(was[e.value]) == 1 && len(is[e.value]) == 1 }
		if !unique(after[i]) {
			continue
		}
		from := was[after[i].value][0]
		if after[from].value != before[i].value {
			return false
		}
		if unique(before[i]) { // otherwise two elements may each have been changed, like a seat that is freed and one that is taken
			after[i].unknown = before[from].unknown
		}
	}
	return true
}

// inheritShifted handles an array in which elements have been inserted, removed or moved. The unchanged elements at
// both ends are identified by their positions, and the others by their values.
func inheritShifted(before, after []element) {
	front, back := unchangedEnds(before, after)
	copy(after, before[:front])
	copy(after[len(after)-back:], before[len(before)-back:])

	before = before[front : len(before)-back]
	after = after[front : len(after)-back]
	was := positions(before)
	for value, places := range positions(after) {
		var unknown *Unknown
		if len(places) <= len(was[value]) { // otherwise some of them are new
			unknown = shared(before, was[value])
		}
		for _, i := range places {
			after[i].unknown = unknown
		}
	}
}

// unchangedEnds returns how many elements at the front and at the back have kept their places.
func unchangedEnds(before, after []element) (front, back int) {
	shorter := min(len(before), len(after))
	for front < shorter && before[front].value == after[front].value {
		front++
	}
	for back < shorter && before[len(before)-1-back].value == after[len(after)-1-back].value {
		back++
	}
	if front+back >= shorter { // one insertion or removal, anywhere among the elements that fit at both ends
		return shorter - back, shorter - front
	}
	// Several changes may have shifted a run of equal elements that reaches into the middle.
	for front > 0 && (withinRun(before, front) || withinRun(after, front)) {
		front--
	}
	for back > 0 && (withinRun(before, len(before)-back) || withinRun(after, len(after)-back)) {
		back--
	}
	return front, back
}

// withinRun reports whether the elements on both sides of a boundary are equal.
func withinRun(all []element, at int) bool {
	return at > 0 && at < len(all) && all[at-1].value == all[at].value
}

// shared returns the unknown members of some elements if all have the same, and otherwise nil.
func shared(all []element, places []int) *Unknown {
	first := all[places[0]].unknown
	if slices.ContainsFunc(places[1:], func(i int) bool { return !reflect.DeepEqual(all[i].unknown, first) }) {
		return nil
	}
	return first
}

// positions returns the indexes at which each value occurs.
func positions(all []element) map[string][]int {
	found := make(map[string][]int)
	for i, e := range all {
		found[e.value] = append(found[e.value], i)
	}
	return found
}

// ifAnyUnknown returns nil unless an element has unknown members.
func ifAnyUnknown(all []element) []element {
	if !slices.ContainsFunc(all, func(e element) bool { return e.unknown != nil }) {
		return nil
	}
	return all
}
