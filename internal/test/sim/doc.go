// Package sim simulates whole clusters and standalone nodes under random faults, to find bugs that no
// hand-written scenario covers.
//
// Real nodes, usually three to five, and their Go clients run in one testing/synctest bubble. The
// nodes use the fake Consul from cluster/clustertest, the network from memnet, and in-memory disks.
// One simulated minute takes a few seconds.
//
// # A run
//
// A seed determines a plan, which consists of settings, often extreme ones, and a schedule of
// faults. Each plan uses only a few kinds of faults, so that those faults overlap often (Groce et
// al., "Swarm Testing", ISSTA 2012). Half of the faults are delayed until a node logs the start
// of a transition, such as a Raft membership change.
//
// While the schedule runs, clients use counters, map entries, transactions, locks, watches and
// reminders. The clients also call handlers that change a grain's state, tables and feeds and then
// refuse the call, and make accounts pay each other with messages. The clients repeat writes with
// idempotency keys, whose results expire within seconds in some plans. The clients also abandon
// calls whose handlers are running off the shard, and go on with other calls. In a third of the
// plans, the clients stop before the faults do, because traffic can hide a bug by repairing the
// bug's effects.
//
// Two workers speak the stream's protocol themselves. They send batches to any node, and repeat
// them. The replies show which commands ran in their batches.
// Some plans give the nodes ample memory, because a batch only uses resident grains.
//
// Tellers move money among vaults in transactions, which also change tables and send messages. A
// transaction that only reads audits the total, also after a restore or an import. Tellers also shift money
// between counters, which takes a joint if one node has both. Cashiers move money among purses, which need no
// holds within a node, even for cold entries. Each purse must end with exactly what the acknowledged transfers have given it.
//
// Stations pass numbered batons along a chain of messages, which run ahead if their shards share a node. Each
// station must get every baton once and in order, and must never have one that its predecessor lacks.
// In some plans, springs also flood basins with numbered messages, in loops that they drive themselves. Some basins are slow or fail, and their inboxes can overflow.
// Other plans have tiny inboxes, and random finite jobs with cycles of messages, slow handlers, tasks, calls and subscriptions. Each job must end.
//
// A throttle admits, refuses or puts off each call, depending on the time. No call whose client was told that nothing was
// done may ever be admitted. The throttle reports to another one, which puts off messages too, and must get them in order.
//
// The payments go to internal methods, which check their caller and the metadata of the client's call.
//
// Other grains start and cancel tasks and periodic reminders. Some of the tasks ignore their context,
// and keep writing to their grain after a cancellation or a move. After the faults, a node is
// restarted or drained, so that shards move under running attempts. Each must run once, and its writes and
// its result must be applied once.
//
// Further tasks take a lock, and make guarded writes. Their attempts fail or overlap. Each attempt must have a
// token of its own, and each task must write once.
//
// One worker keeps setting the same schedules again, which must not skip or move a tick. Another sends
// messages between the grains of a kind that the newer program has renamed.
//
// Some grains keep local values, whose open and close functions are slow and sometimes fail. Every
// value must be closed exactly once, and never while it is in use.
//
// Each client also follows a feed and watches a read method for the whole run. Followers that stay
// connected during a restore must get an error if they have seen a lost entry, and must otherwise
// continue.
//
// Grains also subscribe to the feeds of other grains, and fail or refuse some of the entries. One
// publisher is deleted again and again. A quarter of the seeds end with a release that cannot upgrade
// some unsent entries, followed by its fix. They then migrate a kind during a crash, and retire its
// first version, which a node must refuse to do before the migration.
//
// One worker appends to feeds whose entries expire, and deletes ranges of a table whose keys have times. The two
// programs have different periods. No entry may go early, and all must go without a further write.
//
// One worker renews grains that expire within seconds, with calls, transactions and messages. No grain may go early or be
// seen late, its reminder must never run, and all must go without a further call.
//
// One worker purges grains, repeats their calls, and has replicas compact their files.
//
// Two workers write grains that have indexes, and compare each query with what they have written. The two
// programs have different indexes, so each change of the program builds one and removes another. A follower
// of the changes must end up equal to the grains, and must be told of a restore or an import. Whenever it has
// caught up, it must have every grain that an acknowledged transaction has created. Each of the two workers also
// watches a list and a total through a query method. No grain may go back in time, a new watcher must see all
// acknowledged writes, and the last reply must equal the grains.
//
// One worker blocks and unblocks grains. In a quarter of the plans, its calls, messages, reminders and transactions
// also reach a handler that hangs. An abandoned run must leave no trace, and no message may be lost.
//
// One worker makes messages get stuck, and then lists, drops and retries them.
//
// One worker starts, approves and cancels runs of a workflow, whose code differs between the two programs. Two workers add
// jobs to three queues, and lease those of one. Each step, job and undo function must have its effect once, a recorded
// result must never change, and no queue may exceed its limits.
//
// Some calls belong to sampled traces. Every span must end, and the metrics and the spans of a method
// must agree with its handler's own count.
//
// After the last fault, everything must make progress again within a time limit. The run then
// checks the guarantees against the histories, the accounts and the replicas. If the plan included
// a backup, the cluster is then restored from that backup and runs a second schedule. In some of the
// other plans, the nodes write scheduled backups, and a recent one must be intact in the end.
//
// During a restore, the operator forgets to stop one node, if a spare machine can take its place. That
// node must neither disturb the restored cluster nor acknowledge a write afterwards.
//
// The faults stay within the assumptions of docs/reference/guarantees.md. In particular, the operator
// replaces a disk or removes a node only if the cluster's status shows that doing so is safe.
//
// # Variations
//
// A seed draws each variation by its name, independently of the others. variations_test.go has their
// frequencies, and says which of them cannot be combined. A failure prints the variations of its plan.
//
// In some plans, the nodes share a store of one to four servers instead of the replicated store. A server can be down,
// hang, be slow, or be out of one node's reach, and shards move between the servers. The placement follows the servers.
// In most of these plans, one server stays down after the other faults. The shards on the other servers must then
// recover, and survive the loss of a node. A slow server must not delay their writes either.
//
// In every second plan, one link or all links of a node go bad after the faults: they are cut in one direction or both,
// refuse connections or lose large frames. From 15 s on, while that lasts, all nodes but one must be ready and reach every shard.
//
// In a third of the plans with replicas, one voter's log is shortened after the faults, and then a random file of a voter is
// shortened, zeroed, flipped or removed. Each time, only a bare majority has the last writes, and the damaged node starts with
// the nodes that lack them. No write may be lost, and all replicas must end up equal without the operator.
//
// In a quarter of the plans with replicas, one disk becomes slow after the faults. Within 30 s, its node must delay no
// write and must not lead, and after the repair it must return.
//
// In some plans, the replicated store has its shards on the leader. In some, memory is ample and no handler hangs, so
// that transactions within a node take joints. In all these plans, some faults wait for a joint. They raise the epoch
// of one of its shards just before the commit, or strike its node just afterwards.
//
// A shared store can have all shards on one node too. After the faults, that node crashes. One other node must serve
// all shards within seconds, and keep them.
//
// The faults may include an overload. A crowd calls a few grains whose handlers take long, so that most calls are shed
// or withdrawn. Each must be applied as its outcome says. In the plans that favor joints, those calls are transactions.
//
// A large cluster starts with eight or nine nodes, so the nodes read excerpts of Consul's table. While Consul is
// stopped, each node may poll only a few of its peers. After the faults, a node must keep its session behind a
// firewall, and through resets during a pause or a one-way cut. It then crashes, a challenge must end its session, and
// its shards must be served again within seconds. Some small clusters get these checks too.
//
// Consul's writes may take seconds, among the other faults or while one node crashes after them. Its shards must then
// be served again within a minute.
//
// After the faults, one node may restart with a second Consul. No read may then be stale for more than a second, and
// the nodes must name the cause, which they may do at no other time.
//
// A fleet is a replicated cluster of three to nine machines in three zones. During the other faults, several are added
// at once, several stop for good, and a zone loses its power. Afterwards, nine nodes must survive the loss of a zone.
// Six then get SIGTERM, which must delay no write by 3 s.
//
// Some plans go on to change the number of shards. The operator pauses the grains under load, exports all keys, and
// imports them into a new cluster. That cluster must have the same keys, pass the checks for the calls to the old
// cluster, and run a second schedule.
//
// The time of day is wrong in some plans, also on a standalone node. All clocks jump forward or back and return, one
// clock is apart by up to a year, or the clocks start ten minutes slow and are corrected one by one. The time of a
// grain must never go back, must not follow a clock that is far apart, and must become right again. Reminders may be
// early by the jump; all other checks apply unchanged.
//
// In some plans, the operator makes the cluster or the standalone node read-only for some seconds during the faults. No
// new write may then be acknowledged, and no message or reminder may change an account. All other checks apply
// unchanged.
//
// In most plans, the nodes commit as if they had many idle processors, and so does a standalone node. Random numbers of
// workers encode, index and reply.
//
// In half of the plans, the nodes are old, and so is a standalone node. During the faults, each shard skips to just
// below the limit of its epoch's numbers about twice a second. Some runs begin in 2038, seconds before the Unix time
// exceeds 31 bits. All checks apply unchanged.
//
// In a third of the plans, calls wait at a grain while more than a thousand later waits of their client pass them, also
// on a standalone node. Each must be applied as its outcome says.
//
// # Continuous backup
//
// The nodes of some plans ship their log to a shared directory, as does a standalone node on the embedded store. That
// target is down, hangs or fails now and then, for all nodes or for the one that ships. In a third of these plans it
// stays down long after the load, for an hour on a standalone node.
//
// After each phase, the target is restored to its end and to the edges of random writes. A node on each result
// must have every payment and transfer that was acknowledged before that time, none that began after it, and all
// the money. A time that a dry run does not list may be refused instead. Copies of the target from the midst of
// the faults must have all that a node's lag has promised. The log must lead from one backup to exactly the
// records of the next, and may have a gap only if the nodes had to drop a part of it.
//
// Some clusters then go back to a random time, take the target over, and run a second schedule. The times
// of both stores must then be restorable.
//
// # A standalone node
//
// Seeds from 10000000000 on have one node, on the embedded or the memory store. Such a run costs a
// fortieth of a cluster's. Its clients use the streams of package faultstream, which are cut, muted,
// stalled and replayed frame by frame. The node loses power, gets unclear verdicts from its store,
// forgets sessions, or admits only a few calls. Clients are closed while they are in use.
//
// Besides the linearizability of counters, map entries, locks and transactions, the run checks each add
// against its outcome, the order of a lock's waiters, and that all replies to a numbered write are equal.
// A patient caller must learn its outcome unless its session is lost, and no goroutine may be left.
// In some plans, a further client queries indexes, watches a query method and follows changes, as in a cluster. The results
// of the store's global indexes and caches must then equal those of scans.
//
// # Tiers
//
// Without a build tag, fixed seeds for one cluster and for some standalone nodes run in the test's
// process. The tag system adds fixed seeds for all variations. Neither tier requires that a run takes a
// rare path. The tag long runs new seeds. It also chooses seeds until they have taken every path that
// the variations exist for, and have run every sort of command in a batch. Finally, it plants bugs in a
// standalone node and in the joints and the tasks of a cluster, to show that the checks can fail.
//
// # Reproducing a failure
//
//	make sim                    # run new seeds for SIMTIME
//	make sim SEED=17            # repeat the run of one seed
//	make sim SEED=17 STOCK=1    # try its plan in other orders, until it fails
//
// A seed determines the settings and the schedule. With the overlay of package replay, which make uses, it also
// determines the order in which goroutines run. These commands run each seed in its own process, so a panic or a
// hang affects only that seed. If a seed fails, or with TESTFLAGS=-sim.keep, the nodes' logs are kept in a file.
//
// # The model
//
// The bubble's clock stops while a goroutine waits for a mutex. Delays are therefore injected only
// at points that hold no lock: in the network, in the journal's syncs, and before the stages of the
// replicated store. Some seeds make one of that store's rare stages hang at random, like the "buggify"
// points in FoundationDB's simulation.
//
// A pause blocks a process's I/O while the process's timers keep running. A crash blocks the
// process's I/O permanently, and gives the next process a copy of the disk that lacks some or all
// of the unsynced writes. Crash containment is on, so the next owners mark and delay the work that was in
// progress. There is no crash output, so they never stop a handler.
//
// The store of several servers is a model that returns the same results as postgres.Spread. Its moves
// copy no records, and its servers lose no commits.
//
// PostgreSQL itself, TLS, HTTP, the rates of clocks and TCP flow control are not simulated. Package
// internal/test/cluster tests these aspects with real processes.
package sim
