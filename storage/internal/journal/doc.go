// Package journal appends frames to files and reads them back after a crash.
//
// # Format
//
// All numbers are little endian. The tables give each field's offset and size. A file starts with
// an 88-byte header:
//
//	 0  8  "QUERNJNL"
//	 8  4  version, 1
//	12  4  flags; 1: rewritten by a recovery, replaces all earlier files
//	16 16  cluster id
//	32  8  file number
//	40  8  sequence number of the first frame
//	48  8  if rewritten: the position of the state database that the file builds on
//	56  8  random salt
//	64 16  zero
//	80  8  xxh64 of the preceding bytes
//
// A frame is a 32-byte header followed by the payload:
//
//	 0  4  "QRFM"
//	 4  4  length of the payload
//	 8  8  sequence number, one more than the previous frame's
//	16  4  CRC-32C of the payload
//	20  4  zero
//	24  8  xxh64 of bytes 0 to 24 and the file's salt
//
// The journal has its own framing, rather than Pebble's record package, so that a replay can
// distinguish a torn append from corruption. An append starts only after the previous append was
// synced. A bad frame can therefore be a torn append only if that frame is in the last file and is
// not followed by the header of a later frame. Frame headers have their own checksum, so a header
// can be recognized without its payload. The checksum is salted, so a user's value cannot imitate
// a frame header. Any other bad frame is reported as ErrCorrupt, with the file and offset.
//
// A file is extended with zeros, one increment at a time, before frames are written to the new space.
// As a result, syncing a small frame changes neither the file's size nor the file's extents, and a
// full disk is detected before a frame is started. To keep syncs cheap, an obsolete file is also
// reused as the next file; the old frames in that file are ignored because they have a different
// salt. Each file is written and synced before it is published under its final name, so every
// published file has an intact header. Small frames bypass the page cache if the file system allows it.
//
// # The recorded end
//
// A file that has lost its end looks like a file whose last append was torn. The file END therefore
// records how far the journal was synced, and a journal that ends earlier is corrupt:
//
//	 0  8  number of a file
//	 8  8  salt of that file
//	16  8  sequence number after that file's last synced frame
//	24  8  xxh64 of the preceding bytes and the cluster id
//
// The record is written only after the frames and the name of their file are durable. Every version of
// it is therefore true, and no commit has to sync it. It also stays true under a release that ignores
// it, because no release shortens a file or lowers the number of the last file. Sequence numbers can start
// over, so they are compared only within the file that has the salt.
//
// A loss goes unnoticed if the record is lost too, or if all lost frames are beyond the record. There are
// no such frames after Close. After a kill, there are at most seven, from the last 100 ms. After a power
// failure, the record is as old as the kernel's last writeback, which Linux starts after about 30 s.
//
// # Invariants
//
// Invariant: in the published files, only the last frame of the last file can be unsynced. This is what
// lets a replay drop a torn frame, and report all other damage.
//
// Invariant: a file whose sync has failed gets no further frames, and is never reused. The kernel treats
// the lost pages as clean, so a later sync would succeed without them. The journal's user must copy the
// frames to a new file instead.
//
// If invariants.Enabled is true, a write after an unsynced frame ends the process.
package journal
