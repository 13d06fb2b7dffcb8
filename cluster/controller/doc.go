// Package controller makes a node the owner of its shards. It is part of Quern's engine; programs
// do not import it. It carries out the decisions of the state machine in package lease, and
// connects the placement, the members, the store, the runtime and the authority.
//
// # Structure
//
//	table ──┐                               ┌─► calls to the authority, batched by kind
//	members ┼─► event queue ─► loop ─► round┼─► Raise in the store
//	session ┘       ▲            │          ├─► Serve, Extend, Stop in the runtime
//	                └── results ─┘          └─► View
//
// One goroutine, the loop, owns the lease machine and everything that the node knows about the
// cluster. It blocks only to wait for events or its next deadline, so the runtime's methods must
// return quickly. All other calls run in goroutines, with a timeout and a concurrency limit for
// each kind of call, and their results come back as events. Every request of the lease machine gets
// an outcome, which is lease.Unknown if the result is not known. A lease is measured from the
// decision to make the call that grants it, so a call that concerns locks times out when that lease
// would end.
//
// Four more goroutines watch the table, watch the members, keep the member and its session alive,
// and measure the clock skew. A read of the table waits up to 10 s for a change while every lock
// is held. Otherwise it waits for two fifths of the lock-delay, because the lease machine needs
// frequent reads while it waits for a free lock. After an error, or after a lock or session was
// lost, the next read starts without an index. Both watches also restart when a call succeeds
// after one has gone unanswered, because a blocking read may hang on a former leader.
//
// # Placement
//
// The placement is a record in the authority. Shortly after the members change, the leader computes
// the next placement from the current one and the members. A member loses its shards if its health
// check is not passing or the authority does not list it.
//
// There is an exception after the authority itself was unavailable or has lost data. For one
// lock-delay plus two check TTLs, members that have not come back keep their shards, so that after
// an outage each node gets back the shards that it served. During that time, every node probes the
// missing members. A member that fails two probes in a row loses its shards; this takes a second. A
// member that reports that it is still serving without the authority (Config.Witness) keeps its
// shards until it is back.
//
// A member whose health check is passing again may have lost its session without noticing, and
// would then be unable to acquire any lock. So the leader reads the sessions before it writes a
// placement. A member without a session gets no new shards, and is checked again soon. It keeps its
// current shards for 7 s, which is long enough for a running process to open a new session. After a
// node rejoins, it reads the table and the members immediately, because it rejects offers until it
// has read them.
//
// While the authority is unavailable, nodes keep serving if the store can report epochs
// (Config.Witness). If such a node loses a shard's lock, every View still shows it as the owner
// until the lock is acquired again.
//
// If the authority is wiped, the nodes repopulate it. The first node that notices writes a new
// record, whose base epoch is at least as high as every epoch that the node knows. The leader
// writes the last known placement, and each node creates and acquires its locks.
//
// # Processes of one node
//
// The authority lists a process for a minute after it has exited. The process's health check is
// shown as passing until it expires, and is shown as passing again if a snapshot is restored. So if
// several processes with the same name are shown as passing, the placement, the moves and the View
// use only the latest of them.
//
// A starting node probes each passing member that has its name or address. The start fails if that
// process responds or keeps renewing its session. If the probe reaches the starting node itself,
// the other process must have exited, and the start continues immediately. If nothing responds, the
// start continues once the member's check or session has expired.
//
// # Moves
//
// If a shard is served here but assigned to another live member, it is offered to that member,
// drained, and then released with that member named as the receiver. Shards move in small waves.
// The offer comes first, so that the shard is still served if the receiver does not respond. A
// receiver rejects the offer if it cannot reach the authority or is not accepting shards. Once it
// has accepted, it takes the shard even if circumstances change. After several failed offers, the
// shard is released without an offer, and the receiver waits for the lock-delay.
//
// A drain that takes more than half a second is aborted. The shard continues to serve with all its
// waiting calls intact, and the move is retried with exponential backoff. Leave moves all shards
// in this way, but releases a shard anyway after several aborted drains.
//
// Writes take up most of the time between the old owner's last reply and the new owner's first, so
// they run concurrently as far as possible:
//
//	owner     offer ──► drain ──► release the lock ──┐
//	receiver              │                          └─► acquire it ──► serve ──► notify all
//	                      └─────► raise the epoch ─────────────────────┘
//
// The owner notifies the receiver of each step. The watches on the authority deliver the same
// information, but later.
//
// # States of a node
//
//	joining ──► ready ◄──► cordoned ◄── clock skew
//	               │           │
//	               └─► draining ◄──┘ ──► left
//
// An operator's [cluster.Order] cordons or drains a node. The order is stored in the authority
// under the node's name. The node reads it before it joins, and then with every table.
//
// A node whose clock is off by more than [MaxSkew] keeps its shards but accepts no new ones. If
// the cluster's record is incompatible, which includes a different lock-delay, the node owns no
// shards until the record is compatible again.
//
// # Features
//
// [Controller.UseFeature] adds a feature to the cluster's record once all nodes announce it. A
// node that lacks a recorded feature does not start, and leaves the cluster if it is already
// running. If the authority loses the recorded features, every node that knows them writes them
// again.
//
// # Stores that are not shared
//
// The states in a node's own store are current only if no other node has served the shard since
// they were written. So before a node raises an epoch, it asks all live members for the highest
// epochs that they have seen from other incarnations. Members that do not respond within half a
// second are ignored. Before the shard is served, the node discards any states that [lease.Inherit]
// does not allow. It also discards states if another node has used the same epoch or a higher one,
// because epochs can be reused if the authority loses data.
//
// Outdated states are therefore served again only if the authority has lost every trace of the
// newer ones, and no responding member knows about them. For that to happen, the node with the
// newer states must be gone, and the other members must have been cut off from the authority.
//
// A move transfers the states with the shard ([Copies]). Most of them are copied while the shard is
// still being served, and the remaining changes are copied after it has been drained. If that
// fails, the shard continues to serve. The receiver uses a copy only if the move that made the copy
// also released the lock, so a copy from an interrupted move is never used. The previous owner
// keeps its states until another node has acquired the lock.
//
// # Limits
//
// States that exist only in a node's memory are lost with the node, including those that it has
// just received. Nodes stop serving if the authority is unavailable for longer than a lease lasts,
// unless they share a store that can report epochs.
package controller
