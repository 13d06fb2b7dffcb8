// Package routing lets any node accept any operation. It is part of Quern's engine; programs do
// not import it.
//
// If this node serves the operation's shard, the local runtime executes the operation. If another
// node serves the shard, the router forwards the operation to the shard's owner, over one stream
// per owner. That stream uses the same protocol as clients do (package internal/wire). Operations
// from all callers share the stream's frames, and keep their sequence numbers, deadlines and
// encoded requests.
//
// The commands of a batch are forwarded as one batch per owner, and finish as the owner answers
// them. A command that cannot be forwarded in that way, or that the owner hands back, is left to
// the caller. The caller submits it as a single operation, to which the rest of this page applies.
//
// # The routing table
//
// The table holds the owner, address and epoch of each shard. The table's entries come from the
// View, and from other nodes, which name the owner when they reject an operation. While the View
// is stale, the router also polls the tables of three other members every 500 ms.
//
// An entry is replaced by an entry with a lower epoch only if a fresh View keeps naming another
// owner and the entry's node does not serve the shard. Once the View has given an address for an
// epoch, only the View can change that address.
//
// # States of an operation
//
//	          served here
//	arrives ──────────────► local ──────────────────────────► answered
//	   │                      │ NOT_OWNER, MOVING                ▲
//	   │ owner known          ▼                                  │
//	   ├──────────────► retry queue ◄─────────┐                  │
//	   │  not connected     │ owner           │ not written, or  │
//	   │                    ▼ connected       │ may be repeated  │
//	   └─────────────────► forwarded ─────────┴──────────────────┘
//	                        frame, owner's answer
//
// While no node serves an operation's shard, the operation waits in the retry queue for up to 5
// s, or until its deadline. The operation is routed again as soon as the table changes. An
// operation whose time runs out fails with MOVING, which means that it was not applied. An
// operation that has been out of the queue for more than a second, for example while waiting for a
// lock, gets another 5 s. But if an operation returns to the queue because its stream broke, the
// operation gets more time only if its method is one that may wait, such as acquiring a lock.
//
// If more than eight operations wait for one shard, they back off together, for up to 200 ms, and
// may fail that much later. While the owner refuses them, only one of them tries each time.
//
// When the stream to an owner breaks, operations that had not been written to the stream are
// routed again. Operations that had been written may have been applied. Such an operation is sent
// again if it is a read, is part of a session, or has an idempotency key. Any other operation that
// had been written fails with OUTCOME_UNKNOWN. If the second try is rejected, the first
// try may still have been applied, so the second try's error also becomes OUTCOME_UNKNOWN.
// Only a refusal that the shard has recorded as the operation's result is returned unchanged.
//
// An operation is queued only on the first node that receives it. A node that receives a forwarded
// operation for a shard that it does not own forwards the operation again, up to three hops in
// total. After the third hop, the receiving node rejects the operation with NOT_OWNER, naming the
// owner. Requests to open and close sessions are forwarded only by the node to which the client is
// connected.
//
// Operations from one client may overtake each other, as they may on a single node.
//
// # Limits
//
// Each stream carries as many operations as the owner's window allows. Up to 16,384 further
// operations or 8 MiB are queued for the stream, and any more operations fail with OVERLOADED. The
// retry queue holds up to 16,384 operations or 16 MiB, and any more operations fail with MOVING
// and a retry delay. Polls may fill only a quarter of the retry queue.
//
// A stream that has been silent for a second is pinged, and is closed if it stays silent for two
// more seconds. A node that cannot be reached is dialed again after 20 to 200 ms.
//
// # Metrics
//
//   - quern_routing_forwarded_total counts the operations sent to another node, once per
//     try.
//   - quern_routing_repeated_total counts the operations that were sent again although they
//     may have been applied.
//   - quern_routing_queued_total counts the operations that had to wait for an owner, and
//     quern_routing_queued is the number that are waiting now.
//   - quern_routing_refused_total counts the operations that failed because no owner appeared
//     in time.
//   - quern_routing_peers is the number of open streams to other nodes.
//   - quern_routing_polls_total counts the requests for other nodes' tables while the view is stale.
package routing
