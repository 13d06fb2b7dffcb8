package cluster

import (
	"context"
	"errors"
	"time"
)

// Errors returned by an authority. The returned error names the call, and may also wrap the error
// of the caller's context.
var (
	// ErrUnreachable means that the authority did not respond in time or has no leader. A write
	// may have been applied. The call can be retried.
	ErrUnreachable = errors.New("cluster: authority unreachable")
	// ErrDenied means that the authority denied permission for the call. Nothing was written.
	// Retry after the permissions have changed.
	ErrDenied = errors.New("cluster: permission denied by the authority")
	// ErrSessionLost means that the session has ended and its locks are gone. Nothing was written.
	// Call Join to get a new session.
	ErrSessionLost = errors.New("cluster: session lost")
	// ErrIndexMoved means that the entry has changed since it was read. Nothing was written. Read
	// the entry again before retrying.
	ErrIndexMoved = errors.New("cluster: entry changed since it was read")
	// ErrSeveralAgents means that several agents respond at the authority's address, and each
	// agent knows only part of the state. It is always returned together with ErrUnreachable. The
	// operator must configure the address of a single agent.
	ErrSeveralAgents = errors.New("cluster: several agents respond at the authority's address; use the address of a single agent, not a load balancer")
	// ErrOnlyChecked means that KeepAlive marked the health check as passing, but then ran out of
	// time while it waited for the servers.
	ErrOnlyChecked = errors.New("cluster: only the health check was renewed")
	// ErrRecord means that the cluster record is incompatible with this node or cannot be decoded.
	// Nothing was written. Retrying does not help: an operator has to intervene.
	ErrRecord = errors.New("cluster: incompatible cluster record")
)

// Intervals and limits that are the same for every authority.
const (
	// DefaultCheckTTL is how long a member's health check keeps passing after KeepAlive.
	DefaultCheckTTL = 2 * time.Second
	// DefaultLockDelay, MinLockDelay and MaxLockDelay are the default and the bounds of the
	// lock-delay, which is how long nobody may acquire a lock after it has become free.
	DefaultLockDelay = 2 * time.Second
	MinLockDelay     = time.Second
	MaxLockDelay     = time.Minute
	// DefaultRenewEvery is how often an owner renews its leases.
	DefaultRenewEvery = 500 * time.Millisecond
	// SessionTTL is the minimum time that a session lives without being renewed. This limit is
	// only a backstop, because a session normally ends when its member's health check fails.
	SessionTTL = 10 * time.Second
)

// Authority stores the members, records and locks of one cluster. It has no policy: the caller
// decides who may acquire which lock, and when. It is safe for concurrent use.
//
// Each call is bounded by its context, or by the authority's own timeout if the context has no
// deadline. A failed call returns an error that wraps one of the errors above, or
// context.Canceled. Reads are never stale: according to the authority's leader, the result of a
// read was true at some point during the call.
type Authority interface {
	Membership
	Registry
	Locks
}

// Membership registers and lists members.
type Membership interface {
	// Join registers this process as a member whose health check is passing, and opens a session
	// for the member's locks. The session ends when the health check stops passing. A lock that is
	// freed because the session ended, rather than by Release, cannot be acquired until lockDelay
	// has passed. A process that has lost its session joins again with the same incarnation. The
	// process then gets a new session, and must not assume that it still holds any lock.
	Join(ctx context.Context, m Member, lockDelay time.Duration) (Session, error)
	// KeepAlive marks the member's health check as passing, and renews the session if a renewal is
	// due. Call KeepAlive three times per check TTL. Success does not imply that any lock is still
	// held. After ErrSessionLost, join again.
	KeepAlive(ctx context.Context, s Session) error
	// Announce changes the state that other members see for this member. Like KeepAlive, Announce
	// marks the health check as passing. The session and its locks are not affected. After
	// ErrSessionLost, join again.
	Announce(ctx context.Context, s Session, state State) error
	// Leave ends the session and deregisters the member. The caller should release its shard locks
	// first. Leave gives up the leader's lock, so that another member can become the leader
	// immediately. It is not an error if the session or the member is already gone.
	Leave(ctx context.Context, s Session) error
	// EndSession is like Leave, but the session may be that of any member, which stays registered. The
	// lock-delay applies to the session's shard locks.
	EndSession(ctx context.Context, s Session) error
	// Ping returns nil if the authority knows of a leader. Unlike a read, it waits for no write in progress, and its
	// result may be stale.
	Ping(ctx context.Context) error
	// Members waits for a change as specified by w, and returns all members.
	Members(ctx context.Context, w Watch) (Members, error)
	// Sessions returns the set of members that currently have a session. Even a member whose
	// health check is passing may have no session: the member may have lost its session while the
	// check was failing, and not have noticed yet.
	Sessions(ctx context.Context) (map[Incarnation]bool, error)
}

// Registry stores the cluster record, the placement and the leader's lock.
type Registry interface {
	// Establish returns the cluster record. If no record exists, Establish creates one from the
	// argument "want". A field that is zero in that argument matches any value in an existing
	// record, and gets its default in a new record. Establish returns ErrRecord if the existing
	// record is incompatible with the argument; see Record.Fit. A record whose index is
	// want.Index counts as missing, and is replaced.
	Establish(ctx context.Context, want Record) (Record, error)
	// Table waits for a change as specified by w, and returns a consistent snapshot of the cluster
	// record, the placement and all locks.
	Table(ctx context.Context, w Watch) (Table, error)
	// TableIndex waits like Table, but returns only the table's index.
	TableIndex(ctx context.Context, w Watch) (uint64, error)
	// Excerpt returns a consistent snapshot of the table that omits all locks except those of the
	// given shards. There may be up to MaxExcerpt shards, which must be distinct. The snapshot's
	// Index is the highest index of its entries, so it is lower than the index of the whole table
	// if the last change was a deletion or concerned an omitted lock.
	Excerpt(ctx context.Context, shards []uint32) (Table, error)
	// Lead tries to make this session the leader, and reports whether the session is now the
	// leader. The leader is responsible for writing the placement. A session that is already the
	// leader may call Lead again.
	Lead(ctx context.Context, s Session) (bool, error)
	// PutRecord replaces the cluster record that was read at r.Index. It returns ErrIndexMoved if
	// the record has changed, or if s is not the leader's session. Any member may call PutRecord
	// by passing Table.Leader as the session.
	PutRecord(ctx context.Context, s Session, r Record) error
	// PutPlacement replaces the placement that was read at the given index, and returns the new
	// index. Pass an index of zero if there was no placement. PutPlacement returns ErrIndexMoved
	// if the placement has changed, or if s is not the leader's session. If the response is lost,
	// read the placement to find out whether the write was applied.
	PutPlacement(ctx context.Context, s Session, index uint64, value []byte) (uint64, error)
	// PutOrder replaces the operator's order for the named node, such as an order to drain. The
	// zero Order clears the stored order. Any member may call PutOrder, whether or not the named
	// node is running.
	PutOrder(ctx context.Context, node string, o Order) error
	// PutChallenge replaces the cluster's one challenge, and returns its index. The zero Incarnation
	// clears the challenge.
	PutChallenge(ctx context.Context, member Incarnation) (uint64, error)
	// PutReplica replaces the entry for a node's replica. The zero Replica clears the entry.
	PutReplica(ctx context.Context, node string, r Replica) error
	// Stand registers a node as a candidate to bootstrap the replicated store. If s is empty,
	// Stand adds the candidate to the table and returns a new session, which keeps the candidate
	// registered. Calling Stand with that session renews the registration. A registration that is
	// not renewed expires after SessionTTL or somewhat later, and Stand then returns
	// ErrSessionLost.
	Stand(ctx context.Context, s Session, c Candidate) (Session, error)
	// Withdraw removes a candidate from the table. It is not an error if the candidate is already
	// gone.
	Withdraw(ctx context.Context, s Session) error
}

// Locks manages the shard locks. Each method accepts any number of distinct shards. A method
// returns one Result per shard, in request order, even if the method also returns an error. The
// verdict Unknown occurs only together with an error.
type Locks interface {
	// Create creates free locks with the given values. If a lock already exists, Create
	// leaves it unchanged and reports a conflict (the verdict Moved). LockWrite.Index is ignored.
	Create(ctx context.Context, locks []LockWrite) ([]Result, error)
	// Acquire acquires the locks that are free and have not changed since they were read, and
	// writes their values. If the session already holds a lock, Acquire rewrites the lock's value,
	// again only if the lock has not changed since it was read.
	Acquire(ctx context.Context, s Session, locks []LockWrite) ([]Result, error)
	// Release frees the locks that the session holds and that have not changed since they were
	// read, and writes their values. A released lock can be acquired immediately.
	Release(ctx context.Context, s Session, locks []LockWrite) ([]Result, error)
	// CheckHeld uses a consistent read to find out which of the locks the session holds. The
	// verdict is Done for a held lock and Gone otherwise. Each verdict was true at some point
	// during the call.
	CheckHeld(ctx context.Context, s Session, shards []uint32) ([]Result, error)
}

// Session identifies a session, which holds locks. The zero value means no session.
type Session string

// Watch specifies how long a read may wait for a change.
type Watch struct {
	// Index is the index of the previous response. The read waits until the state differs from the
	// state at that index. If Index is zero, the read does not wait. After an error, start again
	// with an Index of zero: the authority may have been restored to a lower index, and a read
	// with the old index could then block for all of Wait.
	Index uint64
	// Wait is the maximum time to wait, up to MaxWait. An authority may add up to a sixteenth of
	// Wait as jitter. The response contains the full state even if nothing has changed. If Wait is
	// zero or negative, the read does not wait.
	Wait time.Duration
}

// MaxWait is the upper limit of Watch.Wait.
const MaxWait = 5 * time.Minute

// MaxExcerpt is the maximum number of locks in an excerpt. Together with the rest of the table,
// that many locks fit in one transaction of the authority.
const MaxExcerpt = 57

// LockWrite describes a write to one lock.
type LockWrite struct {
	Shard uint32
	// Index is the index at which the lock was read.
	Index uint64
	Value LockValue
}

// Result is the outcome for one lock of a request.
type Result struct {
	Shard   uint32
	Verdict Verdict
	// Index is the lock's new index after a successful write, and zero otherwise.
	Index uint64
}

// Verdict is the outcome for one lock.
type Verdict uint8

// The verdicts. All verdicts except Unknown and Done mean that nothing was or will be written.
const (
	// Unknown means that the write may have been applied. Once the authority responds again, read
	// the table to find out whether the write was applied.
	Unknown Verdict = iota
	// Done means that the lock was written or, for CheckHeld, that it is held.
	Done
	// Moved means that the lock has changed since the index in the request.
	Moved
	// Held means that another session holds the lock.
	Held
	// Delayed means that the lock cannot be acquired yet, because the lock's last holder lost its
	// session and the lock-delay has not passed.
	Delayed
	// Gone means that the session does not hold the lock, or that the lock does not exist.
	Gone
	// Refused means that the whole request failed. The returned error gives the reason.
	Refused
)

// String returns the verdict's name in lower case.
func (v Verdict) String() string {
	names := [...]string{"unknown", "done", "moved", "held", "delayed", "gone", "refused"}
	if int(v) < len(names) {
		return names[v]
	}
	return "invalid"
}
