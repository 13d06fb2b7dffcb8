// Package indexing writes the indexes of kinds, which package query reads. Each write of a grain updates that
// grain's index entries ([Entries]). For the grains that were stored before an index was declared, a pass visits
// all stored grains of the kind in a shard ([Passes]). Passes also migrate values to new versions, and give
// states to the stored grains that have only entries.
//
// # Markers
//
// A marker says which indexes of a kind are complete in a shard, and how far the kind's pass has come. An
// activation reads the markers with its first load, and so before its first write. If the program declares
// something else, the marker is replaced no later than in the commit of that write. The spans, which say which
// changes the shard has had, are stored with the marker. The periods of the kind's feeds count as one more index
// ([kind.Periods]), whose visits set the reminders that make entries expire.
//
// # Passes
//
// A pass gives each stored grain of a kind a turn ([kind.Visit]), in which the grain's index entries are
// computed and, in a migration, its values are rewritten. A visit is an ordinary write, so it waits for a
// busy grain and at the gate.
//
// A pass proceeds one page of keys at a time. A page starts only when the marker is durable, and so is every
// write that preceded the marker. Later writes maintain their own entries. The marker advances only after the
// visits of a page are durable, so the next activation repeats at most one page.
//
// A grain whose visit fails does not stop the pass, but keeps it from completing. The pass returns to that
// grain at the end, and repeats the visit with growing pauses. The indexes that no failure has affected are
// complete from then on.
//
// # Entries
//
// [Entries] keeps the index entries of a resident grain equal to those of its state.
//
// The header of a stored state lists the grain's entries. A turn only says which header the grain
// should have. The next commit then writes the difference from the stored one, however many turns have run
// meanwhile.
package indexing
