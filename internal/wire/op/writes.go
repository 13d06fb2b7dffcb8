package op

import (
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// CountWrites reports the start of a batch to an Info that counts writes. The caller must call end once
// each operation has its result.
func CountWrites(info *callinfo.Info, ops []*handles.Operation) (end func()) {
	writes := make([]bool, len(ops)) // an invoker may change the method of an operation
	for i, o := range ops {
		writes[i] = o.Method.Write
		info.BeginCall(writes[i])
	}
	return func() {
		for i, o := range ops {
			info.EndCall(writes[i], o.Err)
		}
	}
}
