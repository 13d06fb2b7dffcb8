package record

import (
	"encoding/binary"

	"github.com/quern-io/quern/storage"
)

// TableLost holds the periods whose changes a restore or an import may have undone.
const TableLost = 'l'

// RestoreKey returns the key of the record that a restore leaves in each shard. It sorts before the periods.
func RestoreKey() []byte { return []byte{TableLost} }

// Restore returns that record. The shard's numbers from before the restore are less than the given one.
func Restore(firstNumber uint64) storage.Record {
	return storage.Record{Key: RestoreKey(), Value: binary.BigEndian.AppendUint64(nil, firstNumber)}
}

// PrecedesRestore reports whether a shard drew a number before the restore whose record has the given value. It returns true
// if the value is malformed.
func PrecedesRestore(number uint64, value []byte) bool {
	return len(value) < 8 || number < binary.BigEndian.Uint64(value)
}

// LostPeriod returns the record of the period [from, to), in Unix milliseconds.
func LostPeriod(from, to int64) storage.Record {
	return storage.Record{
		Key:   binary.BigEndian.AppendUint64([]byte{TableLost}, uint64(from)),
		Value: binary.BigEndian.AppendUint64(nil, uint64(to)),
	}
}

// ParseLostPeriod parses a record of TableLost. It returns false if the record is malformed.
func ParseLostPeriod(key, value []byte) (from, to int64, ok bool) {
	if len(key) != 1+8 || len(value) < 8 {
		return 0, 0, false
	}
	return int64(binary.BigEndian.Uint64(key[1:])), int64(binary.BigEndian.Uint64(value)), true
}
