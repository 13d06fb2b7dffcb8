package replicated

import (
	"encoding/binary"
	"errors"

	"go.etcd.io/raft/v3/raftpb"
)

// A frame of the raft log holds the hard state, followed by either entries or the start of a file:
//
//	 0  1  'S' for saved entries, 'F' for the start of a file
//	 1  8  term
//	 9  8  vote
//	17  8  commit
//	25  8  'S': index of the first entry, 0 for none; 'F': index of the last entry before the file
//	33  8  'F': term of that entry
//
// The entries fill the rest of the frame. Each entry consists of its type (1 byte), its term and
// data length as uvarints, and its data. These entries replace any earlier entries with the same
// or higher indexes.
const (
	frameSave = 'S'
	frameFile = 'F'

	hardSize  = 1 + 3*8
	fileFrame = hardSize + 2*8
	// entryOverhead is an upper bound on the size of an entry without its data.
	entryOverhead = 1 + 2*binary.MaxVarintLen64
)

var errLogFrame = errors.New("malformed log frame")

// hardState is raftpb.HardState as a plain value.
type hardState struct{ term, vote, commit uint64 }

func hardOf(h *raftpb.HardState) hardState { return hardState{h.GetTerm(), h.GetVote(), h.GetCommit()} }

func appendHard(b []byte, kind byte, h hardState) []byte {
	b = append(b, kind)
	b = binary.LittleEndian.AppendUint64(b, h.term)
	b = binary.LittleEndian.AppendUint64(b, h.vote)
	return binary.LittleEndian.AppendUint64(b, h.commit)
}

// entryID identifies a log entry by its index and term. Neither can wrap: a century of a billion entries a
// second stays below 2⁶². The same holds for the numbers of proposals, bundles, frames, files and chunks.
type entryID struct{ index, term uint64 }

func appendFileFrame(b []byte, h hardState, last entryID) []byte {
	b = appendHard(b, frameFile, h)
	b = binary.LittleEndian.AppendUint64(b, last.index)
	return binary.LittleEndian.AppendUint64(b, last.term)
}

func appendSaveFrame(b []byte, h hardState, entries []*raftpb.Entry) []byte {
	b = appendHard(b, frameSave, h)
	first := uint64(0)
	if len(entries) > 0 {
		first = entries[0].GetIndex()
	}
	b = binary.LittleEndian.AppendUint64(b, first)
	for _, e := range entries {
		b = append(appendEntryHead(b, e), e.GetData()...)
	}
	return b
}

// appendEntryHead appends the fields that precede an entry's data.
func appendEntryHead(b []byte, e *raftpb.Entry) []byte {
	b = append(b, byte(e.GetType()))
	b = binary.AppendUvarint(b, e.GetTerm())
	return binary.AppendUvarint(b, uint64(len(e.GetData())))
}

// decodeEntries decodes all entries in b. Their data aliases b.
func decodeEntries(b []byte, index uint64) (entries []*raftpb.Entry, err error) {
	for ; len(b) > 0; index++ {
		e := &raftpb.Entry{Type: raftpb.EntryType(b[0]).Enum(), Index: new(index)}
		term, n := binary.Uvarint(b[1:])
		if n <= 0 {
			return nil, errLogFrame
		}
		b = b[1+n:]
		length, n := binary.Uvarint(b)
		if n <= 0 || length > uint64(len(b)-n) {
			return nil, errLogFrame
		}
		end := n + int(length)
		e.Term = new(term)
		if length > 0 {
			e.Data = b[n:end:end]
		}
		b = b[end:]
		entries = append(entries, e)
	}
	return entries, nil
}

// logFrame is a decoded frame. The entries' data aliases the encoded frame.
type logFrame struct {
	hard hardState
	// begins means that the frame starts a file. The field "last" then identifies the entry that
	// precedes the file's first entry.
	begins  bool
	last    entryID
	entries []*raftpb.Entry
}

func decodeLogFrame(b []byte) (f logFrame, err error) {
	if len(b) < hardSize+8 {
		return f, errLogFrame
	}
	f.hard = hardState{binary.LittleEndian.Uint64(b[1:]), binary.LittleEndian.Uint64(b[9:]), binary.LittleEndian.Uint64(b[17:])}
	index := binary.LittleEndian.Uint64(b[25:])
	switch {
	case b[0] == frameFile && len(b) == fileFrame:
		f.begins, f.last = true, entryID{index, binary.LittleEndian.Uint64(b[33:])}
		return f, nil
	case b[0] != frameSave || (index == 0) != (len(b) == hardSize+8):
		return f, errLogFrame
	}
	f.entries, err = decodeEntries(b[hardSize+8:], index)
	return f, err
}
