// Package datadir creates, locks and identifies the data directory of a store.
//
// A data directory is locked by one process at a time. The format file, FORMAT, records which
// store the directory belongs to. While the directory is being created, that file is named
// FORMAT.new, which shows that the other files have never been used. Renaming FORMAT.new to FORMAT
// is the last step of the creation.
//
// A data directory can be handed over, for example from the embedded store to the replicated
// store. The new store's subdirectories are first built next to the old subdirectories, and
// replacing the format file then commits the change.
package datadir
