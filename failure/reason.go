package failure

import "net/http"

// Reason classifies an [Error]. Reason implements error, so that errors.Is(err,
// failure.Overloaded) works.
type Reason uint8

// The reasons for which an operation can fail. Unless a reason's documentation says otherwise, the
// operation changed nothing. Each reason has a name on the wire, such as CONDITION_FAILED.
const (
	// Internal indicates a bug in Quern. The operation may have been applied. The node's log has
	// the details.
	Internal Reason = iota
	// InvalidKey means that the key is not 1 to 512 bytes of UTF-8.
	InvalidKey
	// InvalidField means that an argument other than the key is invalid. The message names the
	// argument.
	InvalidField
	// Limit means that the result would exceed a bound that the caller set, or that a value is too
	// large.
	Limit
	// Overflow means that the result does not fit in 64 bits.
	Overflow
	// ConditionFailed means that one of the caller's conditions does not hold, or that another
	// owner holds the lock. Read the current state before you try again.
	ConditionFailed
	// NotHolder means that the fencing token or owner no longer holds the lock. Stop the work that
	// the lock protects.
	NotHolder
	// FencedToken means that a later holder of the lock has already written the key. Stop the work that
	// the lock protects. A task gets FencedToken from its own grain if the task was canceled, or if the
	// attempt was superseded. A handler gets it from a lock that its later run has taken over.
	FencedToken
	// CrossShard means that a transaction has a condition on a lock outside its home shard. Use the
	// lock's key as the transaction's key.
	CrossShard
	// IDReused means that the idempotency key was already used for a different request, or by another
	// user. Use a new idempotency key for each write.
	IDReused
	// SessionExpired means that the shard no longer knows the client's session. Package client
	// handles this error automatically.
	SessionExpired
	// UnknownKind means that the node that owns the key does not serve this kind. Correct the
	// name, or run the program that defines the kind on every node.
	UnknownKind
	// UnknownMethod means that the kind does not have this method. The remedy is the same as for
	// UnknownKind.
	UnknownMethod
	// Overloaded means that a queue, a table or the disk is full. Retry after [Error.RetryAfter].
	Overloaded
	// NotOwner means that the node does not currently own the key's shard. Retry the call.
	NotOwner
	// Moving means that the key's shard is moving to another node. Retry the call.
	Moving
	// Unreachable means that the client could not reach any node and sent nothing, or lost the reply to a read. Retry.
	Unreachable
	// Stopping means that the node is shutting down. Retry on another node, or after this node has
	// restarted.
	Stopping
	// StoreUnavailable means that the store cannot currently be read. Retry the call.
	StoreUnavailable
	// HandlerFailed means that a grain's handler panicked or returned an error other than a
	// [Refusal]. The handler's changes were rolled back.
	HandlerFailed
	// OutcomeUnknown means that the operation may have been applied. Retry the operation with the
	// same idempotency key, or read the state to find out whether the operation was applied.
	OutcomeUnknown
	// DeadlineExceeded means that the caller's deadline passed before the reply arrived. The
	// operation may have been applied.
	DeadlineExceeded
	// Canceled means that the caller canceled the call before the reply arrived. The operation may
	// have been applied.
	Canceled
	// Refused means that the grain's handler rejected the call with a [Refusal].
	Refused
	// StateTooNew means that the grain was stored by a later version of its kind than this node
	// runs. Upgrade the node and retry the call.
	StateTooNew
	// Deadlock means that the call would wait for a grain or a lock that is itself waiting for the
	// call. Send a message instead of making a call.
	Deadlock
	// Slow means that the method has a slow handler and must be called through
	// GrainService.WriteSlow. Package client handles this error automatically.
	Slow
	// Unauthenticated means that the node could not identify the caller, or that the node requires
	// TLS and was called in plain text. The message says what is missing.
	Unauthenticated
	// Denied means that the caller lacks a right, the method is internal, or an interceptor refused.
	Denied
	// NotPublic means that the feed cannot be followed, because its kind does not declare the feed
	// as public.
	NotPublic
	// InvalidCursor means that the position from which to follow a feed is malformed. Pass the
	// sequence number of the last entry that you have, or 0.
	InvalidCursor
	// CursorTrimmed means that the feed no longer has the entry that the follower needs next. Read
	// the grain's current state, and follow the feed again from 0 or from its newest entry.
	CursorTrimmed
	// CursorAhead means that the feed has not reached the follower's position, or has another entry
	// there. The position belongs to another feed, or a restore or an import has undone its entry.
	// The remedy is the same as for CursorTrimmed.
	CursorAhead
	// TooManyFollowers means that a node or a connection has reached its limit of followers and
	// watchers. Retry after [Error.RetryAfter].
	TooManyFollowers
	// IndexNotReady means that an index is still being built, so a query could miss grains. Retry
	// after [Error.RetryAfter].
	IndexNotReady
	// Purged means that the call is a retry whose stored result has been erased. The call did not run
	// again, but it may have been applied the first time. Do not retry it. A purge also ends its grain's followers with this reason.
	Purged
	// ReadOnly means that an operator has made the cluster read-only. Retry after [Error.RetryAfter].
	ReadOnly
	reasonCount
)

// The canonical status codes that gRPC and Connect use.
const (
	codeCanceled           = 1
	codeUnknown            = 2
	codeInvalidArgument    = 3
	codeDeadlineExceeded   = 4
	codePermissionDenied   = 7
	codeResourceExhausted  = 8
	codeFailedPrecondition = 9
	codeAborted            = 10
	codeOutOfRange         = 11
	codeUnimplemented      = 12
	codeInternal           = 13
	codeUnavailable        = 14
	codeUnauthenticated    = 16
)

// statusClientClosed is the HTTP status that proxies use if the client has disconnected.
const statusClientClosed = 499

type row struct {
	name      string
	code      uint32
	http      int
	outcome   Outcome
	retryable bool
}

var table = [reasonCount]row{
	Internal:         {"INTERNAL", codeInternal, http.StatusInternalServerError, Unknown, false},
	InvalidKey:       {"INVALID_KEY", codeInvalidArgument, http.StatusBadRequest, NotDone, false},
	InvalidField:     {"INVALID_FIELD", codeInvalidArgument, http.StatusBadRequest, NotDone, false},
	Limit:            {"LIMIT", codeOutOfRange, http.StatusBadRequest, NotDone, false},
	Overflow:         {"OVERFLOW", codeOutOfRange, http.StatusBadRequest, NotDone, false},
	ConditionFailed:  {"CONDITION_FAILED", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	NotHolder:        {"NOT_HOLDER", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	FencedToken:      {"FENCED_TOKEN", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	CrossShard:       {"CROSS_SHARD", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	IDReused:         {"ID_REUSED", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	SessionExpired:   {"SESSION_EXPIRED", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	UnknownKind:      {"UNKNOWN_KIND", codeUnimplemented, http.StatusNotImplemented, NotDone, false},
	UnknownMethod:    {"UNKNOWN_METHOD", codeUnimplemented, http.StatusNotImplemented, NotDone, false},
	Overloaded:       {"OVERLOADED", codeResourceExhausted, http.StatusTooManyRequests, NotDone, true},
	NotOwner:         {"NOT_OWNER", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	Moving:           {"MOVING", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	Unreachable:      {"UNREACHABLE", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	Stopping:         {"STOPPING", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	StoreUnavailable: {"STORE_UNAVAILABLE", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	HandlerFailed:    {"HANDLER_FAILED", codeAborted, http.StatusConflict, NotDone, false},
	OutcomeUnknown:   {"OUTCOME_UNKNOWN", codeUnknown, http.StatusInternalServerError, Unknown, false},
	DeadlineExceeded: {"DEADLINE_EXCEEDED", codeDeadlineExceeded, http.StatusGatewayTimeout, Unknown, false},
	Canceled:         {"CANCELED", codeCanceled, statusClientClosed, Unknown, false},
	Refused:          {"REFUSED", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	Deadlock:         {"DEADLOCK", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	Slow:             {"SLOW", codeFailedPrecondition, http.StatusBadRequest, NotDone, false},
	Unauthenticated:  {"UNAUTHENTICATED", codeUnauthenticated, http.StatusUnauthorized, NotDone, false},
	Denied:           {"DENIED", codePermissionDenied, http.StatusForbidden, NotDone, false},
	StateTooNew:      {"STATE_TOO_NEW", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	NotPublic:        {"NOT_PUBLIC", codePermissionDenied, http.StatusForbidden, NotDone, false},
	InvalidCursor:    {"INVALID_CURSOR", codeInvalidArgument, http.StatusBadRequest, NotDone, false},
	CursorTrimmed:    {"CURSOR_TRIMMED", codeOutOfRange, http.StatusBadRequest, NotDone, false},
	CursorAhead:      {"CURSOR_AHEAD", codeOutOfRange, http.StatusBadRequest, NotDone, false},
	TooManyFollowers: {"TOO_MANY_FOLLOWERS", codeResourceExhausted, http.StatusTooManyRequests, NotDone, true},
	IndexNotReady:    {"INDEX_NOT_READY", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
	Purged:           {"PURGED", codeFailedPrecondition, http.StatusBadRequest, Unknown, false},
	ReadOnly:         {"READ_ONLY", codeUnavailable, http.StatusServiceUnavailable, NotDone, true},
}

// String returns the reason's name on the wire, such as NOT_OWNER.
func (r Reason) String() string { return r.row().name }

// Error implements error, so that a Reason can be the target of errors.Is.
func (r Reason) Error() string { return "quern: " + r.String() }

// Code returns the gRPC status code.
func (r Reason) Code() uint32 { return r.row().code }

// HTTP returns the HTTP status code.
func (r Reason) HTTP() int { return r.row().http }

// Outcome reports whether an operation that failed for this reason may have been applied.
func (r Reason) Outcome() Outcome { return r.row().outcome }

// Retryable reports whether the same call can succeed later.
func (r Reason) Retryable() bool { return r.row().retryable }

func (r Reason) row() row {
	if r >= reasonCount {
		r = Internal
	}
	return table[r]
}

// ParseReason returns the reason that has the given name on the wire, and reports whether such a
// reason exists.
func ParseReason(name string) (Reason, bool) {
	for r := range reasonCount {
		if table[r].name == name {
			return r, true
		}
	}
	return Internal, false
}
