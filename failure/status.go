package failure

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
)

// refusalStatuses are the HTTP statuses that a refusal may have. Each says that the request was not done,
// and none makes a client, a proxy or a browser send it again.
var refusalStatuses = []int{
	http.StatusBadRequest, http.StatusPaymentRequired, http.StatusForbidden, http.StatusNotFound,
	http.StatusConflict, http.StatusGone, http.StatusPreconditionFailed, http.StatusRequestEntityTooLarge,
	http.StatusUnprocessableEntity, http.StatusLocked, http.StatusUnavailableForLegalReasons,
}

// statuses maps a Refusal to its HTTP status. The status belongs to the name, so it is neither stored nor sent.
var statuses sync.Map

// Status declares the HTTP status of all refusals with this name in the program, and returns r:
//
//	var NoFunds = failure.Refusal("NO_FUNDS").Status(http.StatusPaymentRequired)
//
// The status must be 400, which is the default, 402, 403, 404, 409, 410, 412, 413, 422, 423 or 451. Others,
// such as 429, would make clients repeat a call whose answer is final; a refusal has 429 if it has a delay from
// [Error.After]. Status panics if the status is not one of those, if the name is empty, or if the name already has another status.
func (r Refusal) Status(status int) Refusal {
	if err := r.declare(status); err != nil {
		panic(err) //nolint:forbidigo // a mistake in a declaration, as for http.ServeMux
	}
	return r
}

func (r Refusal) declare(status int) error {
	if r == "" {
		return fmt.Errorf("quern: the refusal with the HTTP status %d has no name", status)
	}
	if !slices.Contains(refusalStatuses, status) {
		return fmt.Errorf("quern: the refusal %s cannot have the HTTP status %d; "+
			"use one of %v, which clients neither retry nor take for success, or add a delay with After for 429", string(r), status, refusalStatuses)
	}
	if earlier, _ := statuses.LoadOrStore(r, status); earlier != status {
		return fmt.Errorf("quern: the refusal %s has two HTTP statuses: %d and %d", string(r), earlier, status)
	}
	return nil
}

// HTTP returns the refusal's HTTP status; see [Refusal.Status].
func (r Refusal) HTTP() int {
	declared, _ := statuses.Load(r)
	if status, ok := declared.(int); ok {
		return status
	}
	return Refused.HTTP()
}
