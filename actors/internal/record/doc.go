// Package record defines the keys of a shard's records and encodes the values that the runtime stores beside a
// grain's state.
//
// The first byte of a key selects a table:
//
//	's' name(kind) key              the state of a grain
//	'o' name(kind) name(key) id     the result that is kept under the idempotency key id
//	'g' name(kind) key              the fencing tokens that a grain has seen
//	't' due class name(kind) key    a timer
//	'm' name(kind) name(key) number a message in a grain's inbox
//	'c' name(kind) key              the heads of a grain's collections
//	'd'                             the open decisions of transactions
//	'e' name(kind) name(key) generation key
//	                                an entry of a collection
//	'f' id number                   a fragment of the lock whose state has the 8 bytes of id; see package fragment
//	'i' name(kind) name(index) value key
//	                                an entry of an index, which has no value
//	'j' name(kind)                  the marker of a kind
//	'k' time kind                   a shape of a kind, as the JSON of a shape.Kind, or a build; see [BuildName]
//	'l' time                        the end of a period that a restore or an import has undone
//	'p' ticket                      the label of an entry in table 'q'; see [TaskLabel]
//	'q' ticket                      a task that is waiting for a slot or running
//	'r'                             a random text that is replaced if the shard loses commits
//	'w' number                      a range of entries that waits for the sweep
//	'x' shard number                a parcel of messages if shard is 0xffffffff, and else one message to that shard; see outbox.go
//	'y' block                       the highest message numbers accepted from 64 shards; the block takes 2 bytes
//	'y' shard                       the highest message number accepted from that shard
//	'z'                             the time at which the grains were paused
//
// A new table also needs its [Traits], by which exports and the type check find it.
//
// Here name(s) is the length of s as a uvarint, followed by s. A shard takes 4 bytes, and a number,
// a ticket or a time takes 8, all big-endian. Times are in Unix milliseconds. The class of a timer
// names the table of the record that the timer is for: 's', 'o' or 'm'; see also [PurgeDue]. The value of an entry in
// table 'q' is name(kind), followed by the key of the task's grain. A label is a byte whose lowest bit
// marks a retry, followed by the name of the task.
//
// The record of a grain's heads is the byte 1, followed by name(collection), name(key type), the
// generation, the length, the last sequence number and the version of each collection. If a feed
// has subscribers, the first byte is 2, and each collection also has Head.Needed. The record
// of a range is name(first key), followed by the key at which the range ends. Package
// internal/kind defines the keys and the values of entries. All other values are defined in
// proto/quern/store/v1.
//
// The state of a grain that has index entries or a hold starts with a [StateHeader].
// In the index "$changes", the
// value is the number of the grain's latest change.
//
// Keys and values are a stored format that released versions read, so their encodings must not
// change.
package record
