// Package replicated stores state on several replicas, each with a full copy on its own disk. It
// is part of Quern's engine; programs do not import it.
//
// An acknowledged commit is on the disks of a majority of the voters.
//
// Identifiers in this package call a replica a member, and the content of a raft snapshot an
// image. A replica is "filled" when it has caught up with the leader. The Snapshot method is
// unrelated to raft's snapshots: that method is for backups.
//
// # Life of a commit
//
// All shards share one raft group (go.etcd.io/raft). A commit of many shards is one entry in the
// group's log, and so is a raise of many shards' epochs:
//
//	caller ─► proposal ─► leader ─► each replica's log ─► majority has it ─► applied locally ─► caller
//
// The leader writes its own log in parallel with the followers (Raft thesis 10.2.1). Entries that
// arrive while a disk is busy go into that disk's next write, so each replica needs at most one
// sync per commit. A replica that is waiting for an entry is notified as soon as the entry is
// committed; the other replicas find out with the next append or heartbeat.
//
// Under load, the leader appends the proposals of several replicas together; see bundles.go.
//
// Every replica checks the epochs when it applies an entry, in log order. The verdict depends only
// on the preceding entries, so all replicas reach the same verdict, and the proposing replica
// returns the verdict that it computed itself. By the time a raise returns, the local copy has
// every commit from earlier epochs, so the new owner of a shard reads locally. Other reads wait
// for a barrier.
//
// # Each proposal is applied once
//
// A replica sends its proposals to the leader as a numbered stream. The replica resends the
// proposals that have had no outcome for a while, and the leader accepts each number once, in
// order. The leader remembers the numbers only for its term.
//
// Proposals that a leader left unfinished are sent to the next leader, but only after the proposer
// has applied an entry of a later term. Terms never decrease along the log, so a proposal that has
// no outcome by then will never get an outcome. Neither the stream numbers nor the pending
// proposals need to be on disk.
//
// A replica that installs a snapshot does not see the individual entries that the snapshot covers,
// so the proposals that the replica had already sent are Unclear.
//
// # Invariants
//
// Invariant: a replica acknowledges entries, and grants a vote, only after the save that contains them
// is synced. The responses wait in that save. This is why a majority has every committed entry, and why
// no term has two leaders.
//
// Invariant: replicas that have applied the same index have the same rows and records, because the
// effects of an entry depend only on the entry and the rows. Audit compares them.
//
// Invariant: a proposal is committed at most once. It is sent to a new leader only when no earlier
// copy can be committed, and each leader admits it once. Without this, a repeated commit could
// overwrite a later one of the same epoch.
//
// Invariant: a caller gets the verdict Refused only for a proposal of which no copy can be committed.
// The engine relies on this when it tells its own callers that nothing was done.
//
// Further invariants are stated beside the fields of core, proposals and entryLog. If invariants.Enabled
// is true, a violation of those ends the process; see invariants.go.
//
// # Voters
//
// SetMembers declares which replicas belong to the cluster, and the leader changes the group to
// match. All replicas hold a copy. A new replica starts as a learner (Raft thesis 4.2.1). Three
// replicas vote, or five if five have caught up and stay. They are taken from the zones in turn; see
// plan.go. Votes are reassigned together, in one joint change, and only to replicas that have caught up.
//
// If the others can do without it, a replica loses its vote when it leaves the cluster, after Drain or
// Leave, and after having been unreachable or behind for Options.LostAfter. A replica that is about to
// be closed waits for that with HandedOver; see handover.go.
//
// A change takes effect on a replica once the replica has recorded on disk that the change is
// committed. Until all replicas have made that record, losing a second disk may leave the old
// voters without a majority, which stops the group. Members therefore reports a new voter only
// when all reachable voters have recorded on disk that the change is complete, and AwaitsVote
// returns true until then. If the group does stop permanently, Failing returns ErrVotersGone.
//
// A replica's id is random and is created with its directory. Only the voters of the latest
// configuration are asked for votes, so a wiped directory, which has a new id, has no vote. Votes
// and terms are synced before they are sent to any other replica.
//
// A directory may also be an old copy of a replica's data. A live leader's heartbeats reveal that
// the replica had acknowledged more entries than the copy contains, and the replica then stops
// with ErrOldFolder. After a start, a replica refuses to vote until it has had time to receive
// such a heartbeat. If no remaining leader knows what the replica had acknowledged, an old copy
// cannot be detected. Renew hands such a directory over to a new replica.
//
// # Creating a store
//
// Create makes the directories of a new store's founders, which start empty. Adopt takes over a
// directory of the embedded store, and Recover takes over the directory of a replica whose group
// has permanently lost its majority. Adopt and Recover both create a group with one member, which
// then sends its data to the replicas that join. Starting with one member ensures that replicas
// without the data cannot elect a leader among themselves.
//
// Snapshot produces backups, which have the format of the embedded store. ReadLog serves their
// continuous form; see logged.go.
//
// # Barriers
//
// Confirm always waits for a barrier. A read also waits for a barrier, unless this process was the
// last to raise the shard's epoch. With CatchUp, the many reads of a list or an export share one
// barrier, and so do all calls that arrive together. The type barrier has the protocol, and why it is safe.
//
// # Connections
//
// A replica opens connections with Options.Dial and passes incoming connections to Serve; wire.go
// describes the protocol. One connection carries appends and proposals, in order. A second
// connection carries urgent messages, such as heartbeats, which must not wait behind appends. Raft
// recovers from lost messages: a replica that lacks entries gets an append for each heartbeat that
// it responds to. Reads of old entries are rationed, so that those reads do not delay heartbeats.
//
// When a leader's process ends, the leader's connections close, and the followers immediately take
// turns to campaign. A leader that merely goes silent is detected later, by the election timeout.
// That timeout is suspended while a replica waits for its own sync.
//
// # Pacing
//
// While the compactions or checkpoints of a replica are behind, all replicas delay their commits; see pacing.go.
//
// # Snapshots
//
// All replicas keep the entries that one of them lacks, up to half of the size of the data; see holds.go. A start
// skips the files of that part of the log, except those in which the term changes.
//
// A replica that needs entries that the log no longer has is sent a snapshot of the whole state
// over a separate connection, while commits continue. The receiving replica stores the snapshot
// next to its current state. The replica passes the complete snapshot to raft only after applying
// all membership changes that raft has handed out. Progress describes these steps.
//
// No limit on this path depends on the size of the data. A transfer outlasts broken connections and
// elections, and the log after the snapshot is kept until the replica has caught up; see holds.go. The
// sender gives up after two minutes without progress, or before its own disk is full; see space.go. It then
// backs off for between 0.5 s and 16 s, and tells the receiver the reason with the next try.
//
// If the snapshot fits only in place of the current state, and the leader can commit without the replica,
// the replica stops with ErrCrowded. Renew then checks the majority again, and replaces the data and the id
// in one step. No replica therefore votes without the entries that it has acknowledged.
//
// # Failure modes
//
//   - A replica has been unable to commit for 2 s: Failing reports that the replica cannot reach a
//     majority or cannot write to its disk. Other nodes may then serve the shards of that
//     replica's node.
//   - There is no majority: after Options.Patience, a commit that never reached a leader is
//     Refused and will never be written. Any other commit is Unclear. Raises, confirmations
//     and reads that need a barrier fail with ErrNoMajority.
//   - A disk is much slower than a majority's: Slow reports it, and the replica goes on. Its node
//     decides whether to give up its shards, and the leadership with Yield; see lag.go.
//   - A write fails or hangs: the write is retried until it succeeds. In the meantime, the replica
//     acknowledges and applies nothing, and transfers the leadership if it is the leader. The
//     replica behaves in the same way after 4 s if the log can be written but the state database
//     cannot.
//   - Disks are full: while a majority of the voters have no space beyond the reserve, commits
//     are Refused with ErrDiskFull. Raises and reads continue, and so do commits with a
//     [storage.Shrinking] context.
//   - The log has entries from a later release, or raft finds it inconsistent: the replica stops with
//     ErrStopped. Reopen restarts the replica on the same directory.
//
// # Damage
//
// Whatever a replica cannot read or parse in its directory is damage, and so is a log that ends before its
// recorded end. The replica stops with ErrCorrupt, and Renew rebuilds it under a new id. A start repairs two
// kinds of damage in place: it drops log files that only lagging replicas need, and rewrites the format file.
//
// A check must not cause the outage that it is meant to prevent. If only a check has met the damage, the replica
// therefore serves until another one has passed a check. If the damage is in the log, whose end the running
// replica still knows, it also waits until the intact replicas are a majority.
//
// Renew waits until the others have a majority and a copy that has just been checked. Raft needs only the
// log, so until then a replica whose log is whole runs without its state database, from its anchor. It votes
// and acknowledges entries, but refuses all calls and sends no snapshot. It may win an election, because it may
// have the longest log, and passes the leadership on once another voter has its entries. A replica whose log
// is not whole at its start never votes.
//
// If a loss goes unnoticed, the group can elect a leader that lacks committed entries. A replica that has them
// stops with ErrDiverged at the first append, snapshot or barrier that contradicts one. A snapshot from beyond
// its commit index contradicts none, and replaces them.
//
// # Goroutines
//
// One goroutine owns the raft state (core). The core has no I/O and no clock, so tests can run a
// whole group step by step. A second goroutine writes the log and a third applies entries; each of
// the two handles one piece of work at a time.
//
// # Bounds
//
//   - A batch, like a log entry, is limited to 16 MiB. A larger commit is split into several
//     entries.
//   - A replica holds at most 256 MiB of pending proposals. Further proposals are refused with
//     ErrOverloaded.
//   - At most 64 MiB are in flight to each other replica, and at most 16 MiB are applied at a
//     time. A replica that accepts no data for 10 s is disconnected; such a replica does not delay
//     the other replicas.
//
// Tests choose smaller bounds with Options.Limits, and compare replicas with Audit.
package replicated
