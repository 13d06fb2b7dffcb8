// Package postgres stores state in PostgreSQL. It is part of Quern's engine; programs do not import it.
//
// An acknowledged commit is as durable as the server's synchronous_commit setting specifies, and
// is at least on the server's own disk.
//
// # Tables
//
// The tables have their own schema, which is "quern" unless the URL names another:
//
//	meta    one row: format, cluster id, number of shards and hash; owner, the single
//	        node that has not yet shut down cleanly; cluster, the name of the cluster
//	        whose members share the store; source, which a restore changes (the column
//	        may be missing)
//	shards  one row per shard: epoch, incarnation and time of the last commit
//	states  (shard, key) → value, as bytea, because a key may contain U+0000
//	history one row: the server's timeline and beat, and why it may have lost commits
//	commits (shard, time, id) of the commits that did not update their shard's row
//
// The first node to open an empty schema creates the tables. The node creates the tables in one
// transaction under an advisory lock, so several nodes may start at the same time. Earlier releases
// have only the first three tables, and a node adds the others. If its role may not, the store is bare: it
// keeps the server's history in memory, and warns.
//
// # Life of a commit
//
// A commit is one transaction for all of its shards, and takes two round trips:
//
//	begin; lock the shards' rows in order, FOR NO KEY UPDATE
//	upsert; delete; update the rows' times; commit
//
// If a batch's epoch differs from the epoch in the row of the batch's shard, the batch is skipped
// and gets the verdict Fenced. No one can raise the epoch between that check and the end of the
// transaction, because a raise takes the same row lock. Either the raise waits for the commit, or
// the commit waits for the raise and then sees the new epoch. A plain SELECT, or FOR KEY SHARE,
// would let an old owner commit after the new owner has loaded the state.
//
// A node with more than two processors divides a commit of 512 or more records into two or four such
// transactions, which run concurrently on idle connections. A shard or a joint is never divided.
//
// A failure affects as few batches as possible:
//
//   - If another transaction locks a row for longer than LockTimeout, that row's shard is Refused
//     and the other shards commit.
//   - If the server rejects a record, the commit is bisected until the record's shard is in a
//     transaction by itself. That shard is Refused, with an error that names the record.
//   - If COMMIT was not sent, or the server reports a rollback, the commit is retried for
//     Options.Patience and then Refused.
//   - If the reply to COMMIT is lost or comes with a warning, the verdict is Unclear.
//
// # Standbys
//
// The server commits locally, and then waits for its synchronous standbys. If that wait is canceled, the session
// is terminated or the server restarts, the commit becomes visible although a failover can still undo it. Three
// rules keep callers from relying on such a commit:
//
//   - A warning closes its connection, so no statement succeeds after an interrupted wait.
//   - A raise locks rows, so its commit waits for the standbys even if it changes nothing. They receive commits in
//     order, so an owner loads only what they have.
//   - A read with [storage.Settled] is followed by a transaction that only locks a row. Concurrent reads share
//     that transaction, and it is left out if the server has no synchronous standbys.
//
// # Times
//
// A commit normally updates the time in its shard's row. In two cases it adds a row to the table commits
// instead, and the shard's time is the latest one in either table:
//
//   - The previous commit has the same time. The row's id then shows that a server has the commit.
//   - An old snapshot keeps the server from removing row versions, through all of which each commit would
//     have to search. This case waits until every connected member reads the table.
//
// A sweep every second copies the times to the shards' rows, and deletes the rows with earlier times.
//
// # Hot records
//
// An old snapshot also keeps the versions of a record that is rewritten often, such as a client's session.
// The owner then moves the record to the table hot, whose primary key includes a version, so that a write
// finds the last version without a search. That table inherits from states, so every release reads and
// deletes its rows without knowing of it. Only an upsert would miss them. Therefore a trigger moves a shard's
// records back when its epoch is raised, and within an epoch the owner remembers which keys it has moved.
// After the snapshot, the shard's next commits move them back too. The table is created when first needed.
//
// A dump of states alone lacks the hot records. So while a shard has any, its incarnation is followed by a mark:
// the byte 1 and the key of one of them. A store that lacks a marked record does not open. In every release, a raise
// compares only the first 16 bytes, and overwrites the mark.
//
// # Reads
//
// At most two read round trips are in flight, not counting slow round trips. Reads that arrive in
// the meantime are batched into the next round trip, up to 1,024 records. That round trip has one
// query for all keys, one query for each page of a scan, and one query for the rows of the shards.
// If the server cannot read a record, only the caller that asked for that record gets an error. A survey of
// many shards is one query, in a round trip of its own. Within a snapshot, a range of all shards is one search in the
// partial index states_by_key, if that exists; see keyindex.go. Small pages that wait at the same time share a snapshot
// and its round trips; see brief.go.
//
// # Server checks
//
// Every new connection must lead to a writable primary of version 13 or newer with fsync and
// synchronous_commit enabled. Otherwise the connection is rejected and the next host in the URL is
// tried. Every commit checks fsync again, and synchronous_commit is pinned for the session.
// Only PostgreSQL itself is tested. CockroachDB, YugabyteDB, Aurora DSQL and any server without advisory
// locks are rejected. A server that reports no WAL positions has no timelines, so the timeline checks
// below do not apply to it. A check that cannot be made appears in [Store.Warnings].
//
// # Lost commits
//
// A server that was promoted or restored may lack acknowledged commits. Every process judges each server on
// every new connection and once a second. The server may have lost commits if:
//
//   - its row says so;
//   - it lacks this process's last raise or commit of a shard;
//   - its beat, which members increase every second, is below one that was acknowledged;
//   - it is another instance, or is on an earlier timeline;
//   - it is on a later timeline, commits did not wait for a standby, and some shard has no owner that holds
//     its lease and finds its last commit. Calls are retried while the owners record their findings in the row.
//
// A loss is recorded in the row, and calls fail with ErrBackwards. [Spread.Accept] or [Store.Accept]
// begins a new era of beats, and each process that sees the era reloads its shards. Before that, the
// server's shards lose their records [storage.LineageKey].
//
// # Logins
//
// Password and certificate files are read again for each new connection. A password cannot be
// changed on the server and in the file at the same instant. So if the server rejects a login, the
// store alternates between the password in the file and the last password that worked, and calls
// keep retrying for Options.Patience. Only Open fails immediately.
//
// # A single node
//
// Without Consul, only one node may use a schema. That node holds an advisory lock on a dedicated
// connection, and regularly asks the server whether the connection still has the lock. Each such
// check is called a proof:
//
//	         proof every 0.5 s, or when another connection is lost
//	held ──no reply for 2 s, or not held──► lost ──OnLost──► waiting ──acquired──► held
//
// OnLost must make the node stop serving. Raise waits for the lock or fails, so the node serves
// nothing until it has reacquired the lock and raised the epoch with a compare-and-set.
//
// If the previous owner did not shut down cleanly, a new owner waits 3 s, which is long enough for
// a live owner to notice that it has lost the lock. OnProof tells the owner how long the owner may
// serve: 2.7 s from the start of the proof. An owner whose process or machine was suspended
// therefore serves nothing until its next proof.
//
// If the server does not know that the connection was lost, the old session keeps the lock. TCP
// retransmits the closing packet with exponential backoff, so once a network outage ends, the
// packet can be delayed for as long as the outage lasted. A proxy may also keep the session open
// by itself. For these reasons, all sessions that one node opens for the lock also share a second
// advisory lock with a unique key. A new session terminates the other holders of that lock before
// it requests the main lock. Terminating those sessions is safe because the node has already
// abandoned those sessions and called OnLost. The main lock then goes to the next session in the
// queue, as after any other loss.
//
// # Members of a cluster
//
// With Consul, any number of nodes may use a schema. Leases decide which node owns each shard, and
// the epochs in the store fence any node that wrongly believes it is the owner. Every connection
// of a member holds the single-node advisory lock in shared mode.
//
// A member opens the store as a [Spread]. Bare members do not use the table history, and exchange
// losses and their acceptance with the others through shared advisory locks.
//
// The server releases advisory locks only after the session has ended. Close waits for the
// sessions to end, for at most 2 s in each step of closing, so that the next process to open the
// store finds the locks released.
//
// # Several servers
//
// A [Spread] puts each shard on one of several servers, which is the shard's home. The home is the
// server that has the shard's row in the table shards. The lock that fences a stale owner therefore
// also fences a process that is wrong about the home, and no transaction spans servers. The first
// [Spread.Add] sets the format to 2, in which each server has three more tables:
//
//	list    one row: the servers and the planned home of each shard, with a version
//	homes   one row per shard: the latest generation that this server knows, and its home
//	server  one row, which replaces history and also has the beats of the other servers
//
// The owner of a shard moves the shard to its planned home while serving it:
//
//	source  start a generation, which fences earlier tries
//	target  record the generation; delete any old copy; copy all records, then the changed keys
//	        (the shard's commits are paused from here)
//	target  copy the last changed keys
//	source  delete the shard's row and record the next home; this transaction decides
//	target  create the shard's row, which any process does that finds this step undone
//	        (the commits continue)
//	source  delete the records
//
// The owner also deletes the copies that interrupted moves have left behind.
//
// Each process probes each server every second. A probe judges the server and passes on the newest list.
//
// # Cuts
//
// A backup reads a cut, which is a REPEATABLE READ transaction on each server. With several servers, the
// snapshots of those transactions must show the same moment. Each step below ends on all servers before
// the next one starts:
//
//  1. Lock the table shards in EXCLUSIVE mode. The lock waits for the commits in progress, and holds later ones.
//  2. Fix the snapshot with a query.
//  3. Release the lock. If this step succeeds, the lock was held throughout step 2.
//
// The cut needs no help from other processes. If the steps take too long, it releases all locks and starts again.
//
// # Bounds
//
//   - A node uses up to 16 connections (pool_max_conns in the URL), and a single node uses one
//     more connection for its lock. A server with the default of 100 connections therefore
//     supports at most six members. A member keeps 6 connections open from startup (pool_min_conns
//     increases that number), until the pools of all members exceed the server's limit; see capacity.go.
//     With several servers, it keeps only the connection for probes open
//     to each server, and closes the others after a minute without use. A beat uses one of those.
//     It opens 4 in advance before its first shard moves to a server, and when the store gets
//     its second server, so that calls do not wait for them.
//   - A try takes at most Options.Timeout (10 s), and retries extend a call by at most
//     Options.Patience (5 s).
//   - A key is limited to 2,600 bytes, so that it fits in an index entry, and a value to
//     MaxValueBytes. Statements are split at 8 MiB.
//   - A page of a scan is about 4 MiB.
//   - The server aborts a transaction whose client is idle for 3 s, and ends a session whose
//     client acknowledges nothing, not even a keepalive, for 11 s.
package postgres
