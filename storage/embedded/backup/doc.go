// Package backup keeps backups of the embedded store in a directory. It is part of Quern's engine;
// programs do not import it.
//
// # Files
//
//	2026-01-31T03-00-00Z/   a backup, named after its start time
//	  BACKUP                the manifest: the files below, with sizes and checksums
//	  FORMAT.snapshot       the FORMAT file of the data directory, renamed
//	  journal/ states/      the rest of the data directory
//	unfinished/             an interrupted backup; the next backup reuses its files
//	LOCK                    held by the process that is writing a backup
//
// A backup contains the store as it was after one commit; see [embedded.Snapshot].
//
// The store never modifies a table file, so a table that the previous backup already contains is
// hard-linked from there and costs neither time nor space. As in rsync, two tables count as the
// same if they have the same name, size and modification time. Other tables are hard-linked from
// the store if the store is on the same disk as the backup, and copied otherwise. Each backup is
// self-contained, so any backup can be deleted without harming the others.
//
// # BACKUP
//
// The manifest consists of JSON lines: a [header], an [entry] for each file that has been durably
// stored, and a [footer], which is written only when all files are present. Once the footer is
// written, the backup's directory gets its final name. Later versions of Quern read manifest
// versions 1 and 2, which have the same layout; see [Options].
package backup
