// Package payload encodes the shard rows and the batches of records that stores write.
//
// A payload is a sequence of entries. All numbers are little endian, and sizes are in bytes:
//
//	'B', shard (4), epoch (8), time (8), count (4), records   a batch
//	'R', shard (4), epoch (8), incarnation (16), time (8)     a shard's row
//	'E'                                                       the end of a part
//
// A record starts with two uvarints. The first uvarint is the length of the key. The second
// uvarint is twice the length of the value, plus one if the record is a deletion. The key and the
// value follow.
package payload
