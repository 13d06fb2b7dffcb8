// Package backup keeps backups of the embedded store in a directory or a bucket. It is part of
// Quern's engine; programs do not import it.
//
// # A directory
//
//	2026-01-31T03-00-00Z/   a backup, named after its start time
//	  BACKUP                the manifest: the files below, with sizes and checksums
//	  FORMAT.snapshot       the FORMAT file of the data directory, renamed
//	  journal/ states/      the rest of the data directory
//	unfinished/             an interrupted backup; the next backup reuses its files
//	pruned/                 an old backup that is being deleted
//	log/                    with continuous backup, the store's log; see package segments
//	LOCK                    held by the process that is writing or deleting a backup
//
// A backup contains the store as it was after one commit; see [embedded.Snapshot].
//
// The store never modifies a table file, so a table that the previous backup already contains is
// hard-linked from there and costs no space. As in rsync, two tables count as the
// same if they have the same name, size and modification time. Shared tables are read again
// daily, and a damaged one is not passed on. Each backup is self-contained, so any backup can be
// deleted without harming the others. Between a store and a backup, files are always copied.
//
// # BACKUP
//
// The manifest consists of JSON lines: a [header], an [entry] for each file that has been durably
// stored, and a [footer], which is written only when all files are present. Once the footer is
// written, the backup's directory gets its final name. Later versions of Quern read manifest
// versions 1 and 2, which have the same layout; see [Options].
//
// # A bucket
//
//	NAME.manifest           a manifest, in which each entry names the backup that uploaded the file
//	NAME.done               the mark of a finished upload
//	files/NAME/states/…     the files that this backup uploaded; later backups may share them
//	log/…                   as in a directory
//
// NAME is the start time and a random tag, as in 2026-01-31T03-00-00Z-k3j5h2a7, so no object is
// ever overwritten. A backup exists while it has both its manifest and its mark.
//
// Any number of processes may write and prune at once, and may stall or die at any step. They
// need no lock, clock or conditional write, because they keep this rule: an object is deleted only
// if no manifest lists it. An upload takes these steps:
//
//  1. It stores its manifest, which lists its new files and the tables that it reuses.
//  2. It checks that the manifests in which it found those tables still exist.
//  3. It uploads its new files, and then its mark.
//
// [Prune] takes these steps:
//
//  1. It lists the files.
//  2. It deletes the manifests that are older than all backups to be kept, finished or not.
//  3. It lists the manifests again, and deletes the files from step 1 that none of them lists.
//
// If the listing in step 3 misses the manifest of an upload, the upload's new files did not exist
// in step 1. The listing then has the manifests on which the upload relies, unless the upload's
// check fails. An upload whose manifest is deleted can never become a backup.
package backup
