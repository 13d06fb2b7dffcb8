package programs_test

import (
	"encoding/binary"
	"math"

	"github.com/klauspost/compress/s2"

	"github.com/quern-io/quern/storage"
)

// outboxes follows the messages between the shards of a store. actors/internal/record/outbox.go has the layouts.
type outboxes struct {
	posted map[outboxRecord][]posting
	taken  map[route]uint64 // the highest number that has arrived
}

type outboxRecord struct {
	shard uint32
	key   string
}

// A route leads from one shard to another, and a posting is a message on it.
type (
	route   struct{ from, to uint32 }
	posting struct {
		route

		number uint64
	}
)

func newOutboxes() outboxes { return outboxes{map[outboxRecord][]posting{}, map[route]uint64{}} }

// post notes a record of a shard's outbox.
func (o *outboxes) post(shard uint32, r storage.Record) {
	const carryover = 1 << 16
	id, to, first := outboxRecord{shard, string(r.Key)}, binary.BigEndian.Uint32(r.Key[1:]), binary.BigEndian.Uint64(r.Key[5:])
	delete(o.posted, id)
	if r.Delete {
		return
	}
	if to != math.MaxUint32 {
		o.posted[id] = []posting{{route{shard, to}, first}}
		return
	}
	parcel, err := s2.Decode(nil, r.Value)
	if err != nil {
		panic(err)
	}
	for len(parcel) > 0 {
		to, n := binary.Uvarint(parcel)
		offset, m := binary.Varint(parcel[n:])
		way := route{shard, uint32(to)}
		if to == carryover {
			way = route{carryover, shard}
		}
		o.posted[id] = append(o.posted[id], posting{way, first + uint64(offset)})
		parcel = parcel[n+m+4+int(binary.BigEndian.Uint32(parcel[n+m:])):]
	}
}

// take notes a record with numbers that a shard has accepted.
func (o *outboxes) take(shard uint32, r storage.Record) {
	if len(r.Key) == 1+4 {
		o.taken[route{binary.BigEndian.Uint32(r.Key[1:]), shard}] = binary.BigEndian.Uint64(r.Value)
		return
	}
	for block := r.Value; len(block) > 0; block = block[1+8:] {
		from := uint32(binary.BigEndian.Uint16(r.Key[1:]))*64 + uint32(block[0])
		o.taken[route{from, shard}] = binary.BigEndian.Uint64(block[1:])
	}
}

// inTransit returns the number of messages that have not arrived.
func (o *outboxes) inTransit() (n int) {
	for _, postings := range o.posted {
		for _, p := range postings {
			if p.number > o.taken[p.route] {
				n++
			}
		}
	}
	return n
}
