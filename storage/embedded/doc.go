// Package embedded stores state in a directory on the local disk. It is part of Quern's engine;
// programs do not import it.
//
// Commits are appended to a journal and later moved into a Pebble database. Everything that Commit
// has acknowledged is on disk. Only one process can use a directory at a time.
//
// # Files
//
//	FORMAT                JSON: store, version, cluster id, shards, hash, checksum
//	FORMAT.new            marks an unfinished directory, whose contents are discarded
//	LOCK                  held by the process that uses the directory
//	BALLAST               on a tight disk, space that is set aside for a start or for deletions
//	BALLAST.start         more such space, only for a start
//	journal/00000042.log  frames of commits and raises; files are numbered consecutively
//	journal/END           how far the journal was synced
//	journal/next.tmp      a journal file that has not been published yet
//	journal/spare.tmp     an obsolete journal file that will be reused as the next file
//	states/               Pebble v2, format major version FormatValueSeparation
//	states/SCRUB          JSON: the progress of the scrub, and the damaged tables
//	snapshot.tmp/         a snapshot for a backup; its FORMAT is named FORMAT.snapshot
//	restore.tmp/          an unfinished restore
//	backup.mirror/        on a node whose store is PostgreSQL, empty or a data directory of its own; see [Mirror] and [UseOf]
//	crashes/              the evidence of crashes, which belongs to the node
//
// FORMAT marks a directory as a data directory. Renaming that file into place is the last step of
// creating the directory. Each journal file is written and synced before it is published under its
// final name, so every published file has an intact header.
//
// # Life of a commit
//
// Recent changes are kept in memory, in a structure called the active tail. A commit is a single
// frame for all of its shards. The frame is built in the active tail and costs one write and one
// fdatasync, after which the commit's records become visible. When the active tail holds TailBytes
// of frames, that tail is frozen and a new journal file is started. A checkpoint then writes the
// frozen tail into Pebble and deletes the older journal files. Package storage/internal/states
// describes how tails are read and checkpointed, and why deletions can cause a checkpoint sooner.
//
// Snapshots are taken by the goroutine that writes into Pebble. That goroutine waits until Pebble
// has everything that was committed when the snapshot was requested. Before the goroutine writes
// any later commit, it makes Pebble hard-link Pebble's table files into another directory.
//
// With Options.KeepLog, checkpoints and recoveries leave the older journal files until a reader of the
// log has passed them, up to 32 times TailBytes. The files go sooner if the disk nears its reserve.
//
// # Journal format
//
// Package storage/internal/journal defines the format of files and frames, and package
// storage/internal/payload defines the contents of a frame. When a recovery rewrites a file, an
// end entry ('E') separates the recovered data from later commits. Any damage other than a torn
// (partly written) last append makes Open fail with ErrCorrupt, which names the file and offset.
// Files grow by GrowBytes at a time.
//
// # Store lifecycle
//
//	open ──failed append, sync, rotation, MANIFEST──► broken ──recovered──► open
//	  └──────────────Close──────────► closed ◄──Close──┘
//
// Each opening of the journal and Pebble is called a generation. A failure ends the generation and
// raises its fence, a switch that stops all of that generation's operations from modifying files.
// The batches of the failed append are Unclear. While the store is broken, Read, Scan, Raise and
// Commit wait as long as their context allows; Commit then returns Refused.
//
// A goroutine opens the next generation, and retries with backoff until it succeeds. The goroutine
// takes the same steps as Open:
//
//  1. Open Pebble and read the rows and the journal position. Make Pebble write and sync a new
//     MANIFEST, because after a failed sync the old MANIFEST may exist only in the page cache.
//  2. Replay the journal from that position. If the journal is damaged, use the old generation's tails.
//  3. Write the rows and the tail to a new, rewritten journal file, sync that file, publish it,
//     and sync the directory. After a failed sync, the kernel treats the old file's pages as clean
//     although those pages are not on disk, so their data must be written again from memory.
//  4. Delete the older files and resume serving.
//
// No read is served between the failure and step 4. Afterwards, an Unclear batch is either
// completely present or completely absent.
//
// # Invariants
//
// Invariant: each acknowledged commit is in Pebble's synced files, or in a synced journal file. A
// checkpoint deletes journal files only after Pebble has flushed their frames, together with their
// position. A recovery deletes them only after the rewritten file has been published. A replay checks
// that the journal continues where Pebble ends.
//
// Invariant: a batch is never split between frames, so a crash keeps all of its records or none. The
// engine relies on this to store a state together with the results and the messages of its turns. Only
// a rewritten file divides records differently, and that file is published as a whole.
//
// Invariant: a batch is written only if its epoch is the shard's epoch at that point in the journal.
// The check and the append happen under one lock, which raises take too.
//
// Invariant: at most one generation can modify files. A recovery waits for the operations that have
// passed the old generation's fence before it reads anything.
//
// Invariant: at most one tail is frozen. The bounds below rely on this.
//
// # Failure modes
//
//   - Free space falls below the reserve (MinFreeBytes): commits are refused with ErrDiskFull
//     before the journal is touched. Raises and reads continue, and so do commits with a
//     [storage.Shrinking] context, down to a quarter of the reserve. The free space is checked
//     again after 50 ms or 4 MiB, so writes resume automatically.
//   - The journal cannot grow (ErrGrow), or its next file cannot be created: the write is
//     refused, the store stays open, and a later write tries again.
//   - Writing or syncing a frame fails, or publishing a file fails: the verdict is Unclear and the
//     store recovers. If a full disk is the cause, the store stays broken, even for reads, until
//     there is space for the rewritten file. The reserve of free space makes this case rare.
//   - A Pebble flush or compaction fails: Pebble retries the operation, at most every 50 ms.
//     Commits continue until the active tail reaches twice TailBytes, and are then refused with
//     ErrBehind. If less than an eighth of the reserve is free, Pebble is not allowed to create
//     tables, so that space remains for Pebble's MANIFEST.
//   - Pebble hits an error that would normally end the process: the store recovers. See
//     package states.
//   - A table is corrupt: reads that need the table fail, and other reads succeed. Recovery does
//     not help, and [Store.Damage] reports it. Compactions that need the table fail too, so commits
//     are eventually refused with ErrBehind. Package salvage saves the rest.
//   - The journal, FORMAT or one of Pebble's other files is damaged while the store is open: the
//     scrub, Compact or Close writes its content again from memory. See package states.
//   - A sync hangs: the Commit that started the sync hangs, and every later Commit, Raise and
//     Close blocks until its context ends. Reads continue and do not see the pending commit.
//
// The callbacks of Scan and Read may call the store.
//
// # Bounds
//
// Let T be TailBytes (32 MiB by default, less if memory or the disk is small) and F the size of
// the largest commit.
//
//   - A tail holds at most 2T+F bytes of frames, plus up to T bytes of raises. There are two tails,
//     one active and one frozen. Their hash tables add 21 to 43 bytes per distinct key, and about
//     16 more bytes per key once the shard has been scanned. With the defaults, the two tails use
//     about 128 MiB at worst and typically 32 to 64 MiB.
//   - The journal consists of at most three files, including the spare file, each at most as large
//     as a tail, plus one increment of GrowBytes. A recovery adds one more file, and
//     Options.KeepLog adds the kept ones.
//   - A recovery reads at most two journal files and writes at most one record for each distinct
//     key in those files.
//   - An encoded batch is limited to MaxBatchBytes and a frame to MaxFrameBytes. Larger
//     commits are split into several frames.
//   - Pebble uses a block cache of CacheBytes, at most 1,000 open files, and memtables of up to
//     8 MiB each. A checkpoint fills about 2T of memtables; all but two of them displace cached blocks.
//   - The cache of rows takes a quarter of CacheBytes, but between T and 8T.
//   - The store does not limit the number of waiting callers; the runtime has only one
//     committer.
package embedded
