package access

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// dropReadGuards removes the guard of each read in a request that the user could not make as a write. The read then
// succeeds, but records no fencing token, with which a reader could otherwise lock out all writers.
func (who *identity) dropReadGuards(n *Need, request proto.Message) {
	if q, ok := request.(*quernv1.TransactionServiceCommitRequest); ok {
		for _, o := range q.GetOperations() {
			n, of := operationOf(o)
			if own := readGuardOf(n, of); own != nil && !who.mayFence(n, of, cmp.Or(*own, q.GetGuard())) {
				*own = new(quernv1.Guard) // also exempts the read from the transaction's guard
			}
		}
	} else if own := readGuardOf(n, request); own != nil && !who.mayFence(n, request, *own) {
		*own = nil
	}
}

// HasReadGuard reports whether a request has a read with a guard. [Control.Check] may change such a request, so the
// caller must not run or forward its original encoding.
func HasReadGuard(n *Need, request proto.Message) bool {
	if q, ok := request.(*quernv1.TransactionServiceCommitRequest); ok {
		return slices.ContainsFunc(q.GetOperations(), func(o *quernv1.TransactionOperation) bool {
			own := readGuardOf(operationOf(o))
			return own != nil && cmp.Or(*own, q.GetGuard()) != nil
		})
	}
	own := readGuardOf(n, request)
	return own != nil && *own != nil
}

// readGuardOf returns the address of a read's guard, or nil for any other request.
func readGuardOf(n *Need, request proto.Message) **quernv1.Guard {
	if n == nil || n.verb != read {
		return nil
	}
	switch q := request.(type) {
	case *quernv1.CounterServiceGetRequest:
		return &q.Guard
	case *quernv1.MapServiceGetRequest:
		return &q.Guard
	case *quernv1.GrainCommand:
		return &q.Guard
	case *quernv1.TransactionCall:
		return &q.Guard
	default:
		return nil
	}
}

// mayFence reports whether a read may keep its guard, which may be nil.
func (who *identity) mayFence(n *Need, request proto.Message, guard *quernv1.Guard) bool {
	if guard == nil || !who.enforce {
		return true
	}
	key, lock := keyItem(n, request), lockItem(guard)
	key.verb = write
	return who.user.has(&key) && who.user.has(&lock)
}
