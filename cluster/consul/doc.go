// Package consul implements [cluster.Authority] with requests to a Consul agent. It is part of
// Quern's engine; programs do not import it. The package makes no decisions, and its only state is
// the member that it has registered.
//
// # Data in Consul
//
// A cluster named NAME uses the service quern-NAME. Each member is an instance of that service
// with one TTL check. The cluster also uses these keys:
//
//	quern/NAME/record        the settings that all nodes must agree on, and their features
//	quern/NAME/placement     the assignment of shards to nodes, written by the leader
//	quern/NAME/leader        the leader's lock
//	quern/NAME/challenge     the process that must show that it is running, if any
//	quern/NAME/shards/00042  one lock per shard, with its epoch
//	quern/NAME/nodes/NODE    an operator's order to cordon or drain a node
//
// A cluster with the replicated store also has these keys:
//
//	quern/NAME/candidates/…  a node that is waiting to bootstrap the store; deleted with its session
//	quern/NAME/replicas/NODE a node's replica: its ID, its address, and whether it has ever caught up
//
// If the store is replicated, the cluster record names the replicas that bootstrap the store. A
// replica's key remains while the replica's node is down.
//
// The placement is a protobuf message, and the other values are JSON; see codec.go.
//
// The IDs of service instances and checks contain the incarnation of the process. If a restarted
// process reused the IDs, Consul would keep the locks of its killed predecessor for a long time.
// Lock keys are created once and never deleted, because deleting a key also discards the key's
// lock-delay.
//
// # Requests
//
// Locks are written in transactions of up to 64 operations. A check-index operation guards each
// lock, so a request that Consul executes late, after the caller has timed out, cannot modify a
// lock that has changed in the meantime. If one lock is rejected, the whole transaction fails.
// Consul names the rejected lock, and the transaction is retried without that lock.
//
// CheckHeld is a transaction that contains only check-session operations. The transaction runs in
// consistent mode, so before reading, Consul's leader confirms with a majority that it is still
// the leader. Consul evaluates all operations of such a read-only transaction. So if the
// transaction fails, every lock that is not named in the error is still held. This conclusion is
// valid only if every reported reason is a failed session check, because a missing permission
// aborts the transaction early.
//
// One query watches the cluster record, the placement and the locks, so a table is a consistent
// snapshot. A second query watches the members. Both queries use consistent mode, because in the
// default mode a newly elected leader may respond without recent writes. An index that decreases
// is reported; see [cluster.Table.IndexReset].
//
// In a large cluster, nodes watch only the table's index, and read excerpts of the table. An excerpt
// is one read-only transaction in consistent mode, so it is a consistent snapshot too.
//
// A member that has lost its session registers again only if its registration no longer stands, or if
// writes are so slow that its check needs a longer TTL; see ttl.go.
//
// With default settings, a node with 86 shards sends about 6 requests per second: 4 to renew
// leases, 1.5 for its health check, 0.2 for its session, and 0.2 for the two watches.
//
// # Tokens and certificates
//
// The token file is read for every request. If Consul rejects the token, the request falls back to
// the last token that Consul accepted. New certificates apply to new connections. If no connection
// can be established with the new certificates, the open connections stay in use.
//
// The agent keeps using the token with which a member was registered, so the member registers
// again when the token changes. Registering again does not affect the member's session.
//
// # Errors
//
// Consul reports errors as text. Consul uses few status codes, and has no status codes for the
// operations of a transaction. errors.go lists the known messages, and any other error is treated
// as cluster.ErrUnreachable.
package consul
