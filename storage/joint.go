package storage

import (
	"errors"
	"slices"
)

// A joint is a run of adjacent batches in one commit that have the same nonzero [Batch.Joint], and belong to
// different shards. A store that has [Info.Joint] writes a joint all or none:
//
//   - It checks the epochs of all batches of the joint at one moment.
//   - No crash, failover, cut or entry of its log has only some of the batches.
//   - All verdicts are Done, or all are Unclear, or each is Fenced or Refused.
//
// A reader may still see one batch before another while the commit is in progress.

// ErrJoint is the reason for refusing a batch that could have been written alone. Either another batch of its
// joint has failed, or the store cannot write those batches together.
var ErrJoint = errors.New("the commit could not be written together with those of other shards")

// JointEnd returns the index after the joint that begins at index i, or i+1 if that batch is in no joint.
func JointEnd(batches []Batch, i int) int {
	end := i + 1
	for batches[i].Joint != 0 && end < len(batches) && batches[end].Joint == batches[i].Joint {
		end++
	}
	return end
}

// FailTogether takes the verdicts of a joint that has not been written yet, in which Done means that the batch
// could be written. If any batch has failed, FailTogether refuses the others with ErrJoint, and returns true.
func FailTogether(verdicts []Verdict) bool {
	if !slices.ContainsFunc(verdicts, func(v Verdict) bool { return v.Status != Done }) {
		return false
	}
	RefuseJoint(verdicts)
	return true
}

// RefuseJoint refuses the batches of a joint with ErrJoint, except for those that have failed already.
func RefuseJoint(verdicts []Verdict) {
	for i := range verdicts {
		if verdicts[i].Status == Done {
			verdicts[i] = Verdict{Status: Refused, Err: ErrJoint}
		}
	}
}
