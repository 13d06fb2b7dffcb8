package journal

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"github.com/cespare/xxhash/v2"
)

// Sizes of the framing. See doc.go for the byte offsets.
const (
	// FirstFrame is the offset of a file's first frame, which follows the file header.
	FirstFrame = 88
	// HeaderSize is the size of a frame's header.
	HeaderSize = 32
	// MaxPayload is a sanity limit on the length in a frame's header.
	MaxPayload = 1 << 30

	frameMagic = uint32(0x4d465251) // "QRFM" in little endian
	fileMagic  = "QUERNJNL"

	formatVersion = 1
	// flagRewritten marks a file that was written by a recovery and replaces all earlier files.
	flagRewritten = 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header is the header at the start of every journal file.
type Header struct {
	// Rewritten means that the file replaces all earlier files.
	Rewritten bool
	Cluster   [16]byte
	// Number is the file's number, which is also its name.
	Number uint64
	// First is the sequence number of the file's first frame.
	First uint64
	// Base is set in a rewritten file. Base is the position of the state database that the file
	// builds on; the file contains every later change.
	Base uint64
	// Salt is a random input to the checksum of each frame header, so that no other bytes, such as
	// a user's values, can be mistaken for a frame.
	Salt uint64
}

// Encode returns the header in its on-disk form.
func (h *Header) Encode() []byte {
	b := make([]byte, FirstFrame)
	copy(b, fileMagic)
	binary.LittleEndian.PutUint32(b[8:], formatVersion)
	if h.Rewritten {
		binary.LittleEndian.PutUint32(b[12:], flagRewritten)
	}
	copy(b[16:], h.Cluster[:])
	binary.LittleEndian.PutUint64(b[32:], h.Number)
	binary.LittleEndian.PutUint64(b[40:], h.First)
	binary.LittleEndian.PutUint64(b[48:], h.Base)
	binary.LittleEndian.PutUint64(b[56:], h.Salt)
	binary.LittleEndian.PutUint64(b[80:], xxhash.Sum64(b[:80]))
	return b
}

// decodeHeader decodes a file header. ok is false if b does not start with an intact header.
func decodeHeader(b []byte) (h Header, version uint32, ok bool) {
	if len(b) < FirstFrame || string(b[:8]) != fileMagic ||
		binary.LittleEndian.Uint64(b[80:]) != xxhash.Sum64(b[:80]) {
		return h, 0, false
	}
	version = binary.LittleEndian.Uint32(b[8:])
	h.Rewritten = binary.LittleEndian.Uint32(b[12:])&flagRewritten != 0
	copy(h.Cluster[:], b[16:32])
	h.Number = binary.LittleEndian.Uint64(b[32:])
	h.First = binary.LittleEndian.Uint64(b[40:])
	h.Base = binary.LittleEndian.Uint64(b[48:])
	h.Salt = binary.LittleEndian.Uint64(b[56:])
	return h, version, true
}

// SealFrame fills in the header of a frame whose payload is already in place.
func SealFrame(frame []byte, seq, salt uint64) {
	payload := frame[HeaderSize:]
	binary.LittleEndian.PutUint32(frame, frameMagic)
	binary.LittleEndian.PutUint32(frame[4:], uint32(len(payload)))
	binary.LittleEndian.PutUint64(frame[8:], seq)
	binary.LittleEndian.PutUint32(frame[16:], crc32.Checksum(payload, castagnoli))
	binary.LittleEndian.PutUint32(frame[20:], 0)
	binary.LittleEndian.PutUint64(frame[24:], headerSum(frame, salt))
}

// headerSum returns the checksum of a frame header, salted with the file's salt.
func headerSum(header []byte, salt uint64) uint64 {
	var b [HeaderSize]byte
	copy(b[:], header[:24])
	binary.LittleEndian.PutUint64(b[24:], salt)
	return xxhash.Sum64(b[:])
}

// frameHeader decodes the frame header at the start of b without checking the payload.
func frameHeader(b []byte, salt uint64) (seq uint64, length int, ok bool) {
	if len(b) < HeaderSize || binary.LittleEndian.Uint32(b) != frameMagic ||
		binary.LittleEndian.Uint64(b[24:]) != headerSum(b, salt) {
		return 0, 0, false
	}
	n := binary.LittleEndian.Uint32(b[4:])
	if n > MaxPayload {
		return 0, 0, false
	}
	return binary.LittleEndian.Uint64(b[8:]), int(n), true
}

// nextFrame returns the payload of the intact frame at the start of b.
func nextFrame(b []byte, seq, salt uint64) (payload []byte, ok bool) {
	got, n, ok := frameHeader(b, salt)
	if !ok || got != seq || len(b)-HeaderSize < n {
		return nil, false
	}
	payload = b[HeaderSize : HeaderSize+n]
	if crc32.Checksum(payload, castagnoli) != binary.LittleEndian.Uint32(b[16:]) {
		return nil, false
	}
	return payload, true
}

// laterFrame searches b for the header of a frame after seq, and returns that header's offset or
// -1. A frame is appended only after the previous frame was synced, so such a header proves that
// the frame with the number seq, although damaged now, was once complete.
func laterFrame(b []byte, seq, salt uint64) int {
	var magic [4]byte
	binary.LittleEndian.PutUint32(magic[:], frameMagic)
	for off := 0; ; off++ {
		i := bytes.Index(b[off:], magic[:])
		if i < 0 {
			return -1
		}
		off += i
		if got, _, ok := frameHeader(b[off:], salt); ok && got > seq {
			return off
		}
	}
}
