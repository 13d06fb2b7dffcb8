// Package placement computes the assignment of shards to nodes. It is part of Quern's engine;
// programs do not import it. The package is purely functional: the cluster's leader calls it with
// the current placement record and members, and writes the result.
//
// Every record that [Record.Next] returns has these properties:
//
//   - The shard counts of the active members, which are neither cordoned nor draining, differ by
//     at most one. If there are more active members than shards, the members without a shard are
//     on standby.
//   - No shard moves unnecessarily: among all assignments that are balanced in
//     this sense, the record moves the fewest shards. So with S shards and N
//     members, a join moves at most ceil(S/(N+1)) shards, all to the new member,
//     and a leave moves only the shards of the member that left.
//   - A cordoned member keeps its shards and gets no new ones. A draining member
//     gives up all its shards as soon as there is an active member to take them.
//     If no member is active, the shards of a lost member stay unassigned.
//   - Members are identified by their names, so a restart moves no shards.
//   - The same record and the same members, in any order, give the same result.
//
// An assignment that is computed from the members alone cannot have the properties above, which is
// why the previous record is an input. Consistent hashing with bounded loads (Mirrokni, Thorup and
// Zadimoghaddam, SODA 2018) is used only to choose between equally balanced assignments. Members
// and shards are points on a ring of 64-bit hashes, and each member has 32 points. A shard goes to
// the first member that has room, searching forward from the shard's point. Unlike in the paper, a
// member is full at the average load, not at some percentage above the average. An overloaded
// member first gives up the shards that are far from its own points and close to the points of a
// member with room. As a result, the shards of a lost node are spread over all other nodes, and a
// node that returns under the same name gets many of its shards back.
//
// The hash functions are not part of the stored format, because the record contains the resulting
// assignment.
//
// [Record.NextOnOne] does not balance at all, but treats cordoned and draining members in the same way.
//
// # Database servers
//
// If the shards are stored on D database servers, [Record.NextByServer] gives each of N active
// members shards on at most ceil(D/N)+1 of them. A member then makes fewer and larger commits, and
// needs fewer connections. The limit is raised if no assignment is found for it, which can happen
// if the servers have unequal numbers of shards that are not on cordoned members. With at most two
// servers, or at most one active member, the result is the same as with Next.
//
// The properties above still hold, except that a change can move more shards than balance alone
// requires. For example, a new member may not take a shard from every other member, so some members
// pass it their shards and take others in exchange. On average, a join or a leave moves up to
// twice as many shards as with Next.
//
// A balanced record within the limit is never changed, and Next changes no balanced record. So
// leaders that use different functions do not undo each other's work.
package placement
