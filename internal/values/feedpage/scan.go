package feedpage

import "encoding/binary"

const scanRequest = 5

// Scan is the request with which a task reads the stored records of a table or a feed of its own grain. It consists of the
// byte 5, the name of the collection with its length, and the key.
//
// The reply consists of a byte that is 1 if more records may follow, the last sequence number of a feed as a uvarint, and the
// key and the record of each entry, with their lengths. All lengths are uvarints.
type Scan struct {
	Collection string
	From       []byte // the lowest key
}

// Append appends the request's encoding to b.
func (s Scan) Append(b []byte) []byte {
	return append(appendSized(append(b, scanRequest), []byte(s.Collection)), s.From...)
}

// ParseScan parses a request. It returns false if b is no Scan.
func ParseScan(b []byte) (Scan, bool) {
	if len(b) == 0 || b[0] != scanRequest {
		return Scan{}, false
	}
	name, from, ok := cutSized(b[1:])
	return Scan{Collection: string(name), From: from}, ok
}

// AppendRecord adds an entry to the reply of a Scan, which [Begin] has begun.
func AppendRecord(page, key, record []byte) []byte {
	return appendSized(appendSized(page, key), record)
}

// Record is an entry in the reply of a Scan.
type Record struct{ Key, Value []byte }

// ParseRecords parses the reply of a Scan. The records share memory with it.
func ParseRecords(page []byte) (records []Record, last uint64, more bool, err error) {
	if len(page) == 0 || page[0] > 1 {
		return nil, 0, false, errPage
	}
	last, rest, ok := cutUvarint(page[1:])
	for ok && len(rest) > 0 {
		var r Record
		if r.Key, rest, ok = cutSized(rest); ok {
			r.Value, rest, ok = cutSized(rest)
		}
		records = append(records, r)
	}
	if !ok {
		return nil, 0, false, errPage
	}
	return records, last, page[0] == 1, nil
}

func appendSized(b, value []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(value))), value...)
}

func cutSized(b []byte) (value, rest []byte, ok bool) {
	size, rest, ok := cutUvarint(b)
	if !ok || size > uint64(len(rest)) {
		return nil, nil, false
	}
	return rest[:size:size], rest[size:], true
}
