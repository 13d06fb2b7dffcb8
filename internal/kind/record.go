package kind

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
)

// AppendUint appends a varint field to a record, unless v is 0.
func AppendUint(b []byte, field protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(field)<<3), v)
}

// EachField calls the function visit for each varint or length-delimited field of a record, and
// skips fields of other wire types. The argument b of visit is nil for a varint and non-nil
// otherwise. EachField returns false if the record is malformed or visit returns false.
func EachField(record []byte, visit func(field protowire.Number, v uint64, b []byte) bool) bool {
	for len(record) > 0 {
		field, wire, n := protowire.ConsumeTag(record)
		if n < 0 || !field.IsValid() {
			return false
		}
		record = record[n:]
		var v uint64
		var b []byte
		switch wire {
		case protowire.VarintType:
			v, n = protowire.ConsumeVarint(record)
		case protowire.BytesType:
			if b, n = protowire.ConsumeBytes(record); b == nil {
				b = []byte{}
			}
		default:
			n = protowire.ConsumeFieldValue(field, wire, record)
		}
		if n < 0 {
			return false
		}
		record = record[n:]
		if (wire == protowire.VarintType || wire == protowire.BytesType) && !visit(field, v, b) {
			return false
		}
	}
	return true
}
