package plan

import "unsafe"

// An alignment compares the elements of a slice or an array with those of its snapshot, by their bits
// alone. The index i refers to the new elements, and j to the old ones.
type alignment struct {
	elem  *node
	data  unsafe.Pointer
	count int
	was   block
}

// run returns how many elements from i on have the same bits as those from j on.
func (a *alignment) run(i, j int) int {
	const stride = 32
	n := a.elem
	most := min(a.count-i, a.was.count-j)
	if most <= 0 {
		return 0
	}
	p, old := n.at(a.data, i), n.at(a.was.values, j)
	if n.sameAll(p, old, most) {
		return most
	}
	if !n.same(p, old) {
		return 0
	}
	run := 1
	for run+stride <= most && n.sameAll(n.at(p, run), n.at(old, run), stride) {
		run += stride
	}
	for run < most && n.same(n.at(p, run), n.at(old, run)) {
		run++
	}
	return run
}

// shift guesses how many elements were inserted or removed before element i. A positive result counts
// inserted elements, and a negative one removed elements. The result 0 pairs i with j. Both elements must
// exist, and so do the two that the result pairs. A wrong guess only costs time.
//
// If values repeat, a changed element often equals a neighbor, so one match proves nothing. The guess
// that is followed by the longest run of unchanged elements wins. The caller passes over that run, so the
// time for all guesses is linear in the number of elements.
func (a *alignment) shift(i, j int) int {
	if a.elem.same(a.elem.at(a.data, i), a.elem.at(a.was.values, j)) {
		return 0
	}
	best, longest := 0, a.run(i+1, j+1)
	// The first two guesses align the starts and the ends, and so recover from any earlier wrong guess.
	for _, guess := range [...]int{j - i, (a.count - i) - (a.was.count - j), 1, -1, -2, -3, -4, -5, -6, -7} {
		if longest >= a.count-i-1 && longest > 0 {
			break
		}
		if run := a.run(i+max(guess, 0), j+max(-guess, 0)); run > longest {
			best, longest = guess, run
		}
	}
	return best
}
