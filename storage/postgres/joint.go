package postgres

import (
	"slices"

	"github.com/quern-io/quern/storage"
)

// A joint is atomic because its batches are in one transaction. This file keeps them together wherever a commit
// is divided, or leaves out some of its batches.

// writable returns the items that have no verdict. It first refuses the joints in which an item has failed.
func writable(items []*item) []*item {
	var failed []*item
	for _, it := range items {
		if it.settled && it.batch.Joint != 0 {
			failed = append(failed, it)
		}
	}
	refuseDivided(items, failed)
	return slices.DeleteFunc(slices.Clone(items), func(it *item) bool { return it.settled })
}

// refuseDivided refuses the joints that have items in both lists.
func refuseDivided(some, others []*item) {
	if len(others) == 0 {
		return
	}
	for _, it := range slices.Concat(some, others) {
		same := func(other *item) bool { return other.batch.Joint == it.batch.Joint }
		if !it.settled && it.batch.Joint != 0 && slices.ContainsFunc(some, same) && slices.ContainsFunc(others, same) {
			it.settle(storage.Refused, storage.ErrJoint)
		}
	}
}

// halve divides some items without dividing a joint, and keeps their order. The second result is empty only if all
// items belong to one joint.
func halve(items []*item) (first, second []*item) {
	inFirst := make(map[uint64]bool) // by joint
	for _, it := range items {
		joint := it.batch.Joint
		chosen, seen := inFirst[joint]
		if !seen || joint == 0 {
			chosen = len(first) <= len(second)
			inFirst[joint] = chosen
		}
		if chosen {
			first = append(first, it)
		} else {
			second = append(second, it)
		}
	}
	return first, second
}

// commitWhole commits the batches with the given indexes on one server, and stores their verdicts. It refuses the
// joints that also have other batches, which are on another server or have already failed.
func commitWhole(commit func([]storage.Batch) []storage.Verdict, batches []storage.Batch, indexes []int, all []storage.Verdict) {
	if len(indexes) < len(batches) {
		missing := make(map[uint64]int) // by joint
		for i := range batches {
			missing[batches[i].Joint]++
		}
		for _, i := range indexes {
			missing[batches[i].Joint]--
		}
		var whole []int
		for _, i := range indexes {
			if joint := batches[i].Joint; joint != 0 && missing[joint] > 0 {
				all[i] = storage.Verdict{Status: storage.Refused, Err: storage.ErrJoint}
			} else {
				whole = append(whole, i)
			}
		}
		indexes = whole
	}
	for n, v := range commit(pick(batches, indexes)) {
		all[indexes[n]] = v
	}
}
