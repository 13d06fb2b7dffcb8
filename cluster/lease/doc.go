// Package lease decides when a node acquires shards, serves them and releases them. It is part of
// Quern's engine; programs do not import it. The package is a state machine without I/O,
// goroutines or a clock. The caller reports each event with its time, and carries out the
// decisions that the machine returns. Times come from CLOCK_BOOTTIME, which keeps running while
// the process is paused.
//
// In this package, "the delay" is the cluster's lock-delay, [Config.Delay].
//
// # Guarantee
//
// Two nodes never serve a shard at the same time, and the epochs under which a shard is served
// increase. The guarantee relies on time, with the store as a second line of defense.
//
// Time: a renewal finds the lock held at some moment after the renewal started. Another node can
// find the lock free only after that moment, and must then wait for a full delay. The owner's lease
// lasts for the delay minus a margin, measured from the start of the renewal. So the lease ends
// before the wait does, provided that the rates of the two clocks differ by at most Margin / Delay.
//
// The store: a new epoch is higher than every epoch that the node knows, and is raised in the
// store before any reply is sent under that epoch. The store accepts a new epoch only if it is
// higher than the store's current epoch. So the store reveals a previous owner even if the
// authority has lost all trace of that owner, and that owner cannot write even if the clocks are
// wrong.
//
// # Invariants
//
// Invariant: a lease ends at most Delay minus Margin after the start of a request that found the lock
// held by this session. The time of the response never counts, because it can be arbitrarily late.
//
// Invariant: [Serve] is decided only after the store has accepted the epoch, and after the wait for the
// previous owner's lease, unless that owner has released the shard cleanly. The runtime relies on this to
// reply to reads from memory.
//
// Invariant: a shard has at most one request whose outcome counts, apart from renewals and an early
// raise. A late outcome therefore cannot revive a lock that the machine has dropped.
//
// Further invariants are stated beside the fields of state and heldLock. If invariants.Enabled is true,
// a violation of those ends the process.
//
// # Serving without a lease
//
// If the store can report a shard's current epoch (Config.Witness), a shard can be served after
// its lease has ended. The machine then returns [Confirm] instead of [Stop]: the node keeps
// serving, but checks before each reply that the store still has the node's epoch. Every owner
// raises the epoch before serving, so a successful check proves that no other node has served the
// shard up to that moment. The node regains the lease as described below, and [Serve] then says
// that the states in memory can be kept. The shard is stopped if the store has a different epoch,
// or on [Machine.GiveUp].
//
// If no lease lasts long enough, a new owner also starts in this way, with a [Serve] whose lease has ended; see unleased.go.
//
// # States of a shard
//
//	          seen free for a delay,            the store has
//	          or released to this node          the epoch
//	not held ───────────────────────► held ────────────────────► served
//	   ▲  ▲        Acquire             │  ▲  Raise, then Serve      │
//	   │  └────────────────────────────┘  │                         │
//	   │   not found, session lost,       └─────────────────────────┤
//	   │   released                        the lease lapsed, or a   │
//	   │                                   higher epoch is known    │
//	   └────────────────────────────────────────────────────────────┘
//
// The next successful renewal does not revive a lease that has lapsed. The renewal would find the
// same session and value even if another node had held the lock in between and the authority had
// then been restored to an older state. So at the first response after the gap, the node writes a
// new epoch into the lock ([Rewrite]), and waits for a delay. That wait counts from the response, because the
// authority may have been restored after the request was sent. The node then raises the
// store's epoch by compare-and-set from the node's own last epoch. If the compare-and-set
// succeeds, the node's states in memory are still current.
//
// A further gap restarts the wait, but needs no further epoch unless the store has been offered the last
// one. The store refuses that epoch if an owner in between has used a higher one. The order matters if the
// authority is so slow that each write ends the leases of all nodes: they then all write at once, and no
// write disturbs the wait that follows.
//
// # Waiting for a free lock
//
// The wait for a free lock continues as long as every read finds the lock unchanged. Stale reads
// are ignored. The wait starts over if the authority's index decreases, if the cluster record is
// replaced, or if the lock was last read more than a delay ago. A reading may omit locks, and then
// counts only for the locks that it includes. If one of the three events occurs between the
// last read and the acquisition, the first read after the acquisition detects the event, and the
// wait starts over at that read. If the store or a peer knows a higher epoch than the lock had,
// the wait starts at the acquisition. A lock that slow reads have found unchanged for three delays is
// acquired before the wait is over.
//
// There is no wait after a clean release, in which the owner names this incarnation as the
// receiver. This exception applies only if the owner offered the shard less than a delay ago and no
// higher epoch is known. Once the owner has given up the shard, the epoch may even be raised before
// the lock is held ([Machine.GivenUp]).
//
// # Outcomes of requests
//
// The caller passes every request back to the machine with the request's outcome. Requests carry a
// serial number, so late outcomes have no effect. If the outcome of an acquisition or a rewrite is
// unknown, the lock does not count as held. If a later read shows that write, or the value that the rewrite
// was to replace, the lock is held with a lease that has lapsed; see unanswered.go. If it shows that this session
// holds the lock with any other value, the machine releases the lock without naming a receiver. A release is final
// whatever its outcome.
//
// # Limits
//
// The package does not choose which shards a node wants, so the package neither paces moves nor
// waits for members after an outage. All nodes must use the same delay, so a node must restart if
// its cluster's delay changes.
//
// # Tests
//
// Each scenario file in testdata demonstrates one rule. A simulation runs several machines against an authority that stalls, loses
// its data and is restored. It gives them clocks of different rates, pauses them, and loses or delays their messages. After each
// event, it checks that no two nodes would serve the same shard. Some runs have no shared store, so that only time keeps
// two owners apart. Another test omits the rules one at a time, and requires the simulation to fail.
package lease
