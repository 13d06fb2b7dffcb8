// Package epochs has the two mechanisms that keep a shard's former owner from serving it.
//
// An epoch numbers a period of ownership, and the store rejects the commits of earlier epochs. A [Raiser] raises
// the epochs of shards, and a [Confirmer] asks the store whether they are still current. A lease lets the owner
// reply without asking, until the time in its [LeaseTerm]. The clock for leases keeps running while the machine is
// suspended.
//
// # Epochs after a restore or an import
//
// Fencing tokens and versions carry their shard's epoch in their upper 32 bits, so tokens and
// versions increase as long as epochs do. A restored store cannot know which epochs the lost store
// reached after the backup, or which epochs other restores have used. The lost store and its
// restored copies share nothing but the clock, so every store obeys one rule:
//
//	No epoch in use is above the ceiling, which is the Unix time in seconds plus maxLead.
//
// A new store starts at the Unix time. A new owner skips some epochs below the ceiling ([Next]), or
// else takes the last epoch plus one, and so does a shard that needs more numbers ([Covering]). The
// ceiling rises faster than such steps can raise the epoch. An import rejects epochs above the
// ceiling. A restore sets the epoch just above the ceiling, and the store stays closed until the
// ceiling has caught up ([Revive]). The ceiling does not depend on any store's history, so no
// sequence of imports and restores can push epochs further and further ahead of the clock.
package epochs
