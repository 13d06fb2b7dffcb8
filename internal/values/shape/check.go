package shape

import (
	"errors"
	"slices"
	"strings"
)

// Check returns an error for each way in which a kind would misread or lose the data of an earlier
// shape. The function stored reports whether a place has data; it is called only for places with errors.
//
// Data outlives the program that wrote it, so every earlier shape counts. But no change is reported
// twice: a place may differ from an earlier shape in the ways in which the latest shape does. A place may
// also return to an earlier shape, if the changes since then were compatible. Unless its build has run before,
// the return must not round or shorten values.
func (h History) Check(k Kind, stored func(*Value) bool) error {
	h = h.of(k.Name)
	dropped := h.Dropped(k.Name)
	returns := slices.ContainsFunc(h, func(old Kind) bool { return old.sameTypes(&k) })
	check := func(k *Kind, place *Value) []string {
		if k.find(place) == nil && (returns || h[len(h)-1].find(place) == nil) {
			return nil
		}
		return h.checkPlace(k, place, dropped)
	}
	return errors.Join(h.eachPlace(&k, stored, check), h.checkIndexes(&k, stored))
}

// CheckRevived is like [History.Check], for the fields and collections that an earlier program has removed
// and that the kind has again. Their values have stayed in the store, and may no longer be true.
func (h History) CheckRevived(k Kind, stored func(*Value) bool) error {
	// A node that restarts with its old build during a rollout does not undo a removal.
	h = slices.DeleteFunc(h.of(k.Name), func(old Kind) bool { return old.Again })
	if last := len(h) - 1; last >= 0 && !h[last].Detailed && h[last].sameTypes(&k) {
		h = h[:last] // the release that recorded it did not check this
	}
	return h.eachPlace(&k, stored, h.revivedIn)
}

// eachPlace runs a check on each place of the history, and returns the findings in the places that have data.
func (h History) eachPlace(k *Kind, stored func(*Value) bool, check func(*Kind, *Value) []string) error {
	var wrong []error
	checked := make(map[[2]string]bool)
	for _, earlier := range h {
		for _, place := range earlier.Values {
			id := [2]string{string(place.Place), place.Name}
			if checked[id] {
				continue
			}
			checked[id] = true
			found := check(k, &place)
			if len(found) > 0 && stored(&place) {
				slices.Sort(found)
				wrong = append(wrong, errors.New(k.Name+": "+strings.Join(slices.Compact(found), "\n"+k.Name+": ")))
			}
		}
	}
	return errors.Join(wrong...)
}

// stage is one of the shapes that a place has had.
type stage struct {
	*Value

	detailed bool
	// trusted is set if the change to this shape counts as compatible: somebody has accepted it, or it has
	// only an outline, which does not say what was dropped.
	trusted bool
}

// stages lists the shapes of a place without repetitions. A rollback of a compatible change does not alter the
// order, because the later shape's data is still there.
type stages []stage

// index returns the index of a shape, or -1.
func (past stages) index(v *Value, detailed bool) int {
	return slices.IndexFunc(past, func(s stage) bool { return sameValue(s.Value, v, detailed && s.detailed) })
}

// follows reports whether the stage is a compatible change of an earlier shape.
func (s stage) follows(earlier *Value, dropped []string) bool {
	return s.trusted || !slices.ContainsFunc(compare(earlier, s.Value), func(c conflict) bool { return !c.excused(earlier, dropped) })
}

// stagesOf returns the stages of a place. The history must have only the shapes of one kind.
func (h History) stagesOf(place *Value, dropped []string) (past stages) {
	for _, k := range h {
		v := k.find(place)
		if v == nil {
			continue
		}
		now := stage{Value: v, detailed: k.Detailed, trusted: k.Accepted || !k.Detailed}
		i := past.index(v, k.Detailed)
		switch {
		case i < 0:
			past = append(past, now)
		case !k.Detailed:
		case i == len(past)-1 || past[len(past)-1].follows(v, dropped):
			now.trusted = past[i].trusted
			past[i] = now // it may add details
		default:
			past = append(slices.Delete(past, i, i+1), now)
		}
	}
	return past
}

// checkPlace describes the conflicts in one place that nobody has accepted. The history must have only
// the shapes of the kind k, and dropped is all that they have dropped.
func (h History) checkPlace(k *Kind, place *Value, dropped []string) (found []string) {
	now := k.find(place)
	past := h.stagesOf(place, dropped)
	latest := past[len(past)-1].Value
	released := latest // differs after a new build has returned to an earlier shape
	for _, old := range h {
		if v := old.find(place); v != nil && old.Detailed && !old.Again {
			released = v
		} else if v != nil && !old.Again {
			released = latest
		}
	}
	own := past.index(now, k.Detailed)
	for _, old := range past[own+1:] {
		rollback := own >= 0 && old.follows(now, dropped)
		inLatest, inReleased := compare(old.Value, latest), compare(old.Value, released)
		for _, c := range compare(old.Value, now) {
			if rollback && (k.Again || !c.cutsValues()) {
				continue
			}
			same := func(other conflict) bool { return other.site == c.site }
			isAccepted := slices.ContainsFunc(inLatest, same) && slices.ContainsFunc(inReleased, same)
			if !isAccepted && !c.excused(old.Value, k.Dropped) && !old.excusesAsFirst(&c, now, k.Dropped) {
				found = append(found, c.describe(k, old.Value))
			}
		}
	}
	return found
}

// excusesAsFirst reports whether a removed field was dropped under the name that release 0.4.0 asked for, which
// is the path of its first occurrence.
func (s stage) excusesAsFirst(c *conflict, now *Value, dropped []string) bool {
	if s.detailed || c.first == "" {
		return false
	}
	return slices.Contains(dropped, s.Label()+c.first[len(Root):]) && now.typeOf(c.version).reads(c.first)
}

// checkIndexes compares the indexes with those of the latest shape alone, because a shard builds an index
// again if it was absent, or had another type or another version of the state.
func (h History) checkIndexes(k *Kind, stored func(*Value) bool) (wrong error) {
	latest, state := h.latest(k.Name), &Value{Place: State}
	if latest.Current(state) != k.Current(state) {
		return nil
	}
	for _, old := range latest.Indexes {
		now := k.find(&old)
		if now == nil || now.Key != old.Key {
			continue
		}
		returns := slices.ContainsFunc(h, func(earlier Kind) bool { return sameValue(earlier.find(now), now, true) })
		if returns && compareKeys(now, &old) == nil {
			continue
		}
		for _, c := range compareKeys(&old, now) {
			if stored(state) {
				wrong = errors.Join(wrong, errors.New(k.Name+": "+c.describe(k, &old)))
			}
		}
	}
	return wrong
}

// revivedIn describes the parts of a place that the latest shape lacks, but that both k and an earlier shape
// have. The history must have only the shapes of the kind k.
func (h History) revivedIn(k *Kind, place *Value) (found []string) {
	now, latest := k.find(place), h[len(h)-1].find(place)
	switch {
	case now == nil:
		return nil
	case latest == nil && place.Place == Collection:
		c := conflict{problem: revived, path: Root}
		return []string{c.describe(k, place)}
	case latest == nil: // messages have waited for their method
		return nil
	case sameValue(now, latest, true):
		return nil
	}
	added := compare(now, latest)
	for _, old := range h.stagesOf(place, nil) {
		// A comparison reports a struct that occurs twice only once, so both are needed.
		for _, c := range slices.Concat(added, compare(old.Value, latest)) {
			has := (c.problem == removed || c.problem == vacated) && now.typeOf(c.version).reads(c.path)
			if has && !latest.typeOf(c.version).reads(c.path) && old.typeOf(c.version).reads(c.path) {
				c.problem = revived
				found = append(found, c.describe(k, place))
			}
		}
	}
	return found
}
