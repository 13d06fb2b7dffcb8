package storage

import "sync/atomic"

// Filters connects a runtime to the Bloom filters of a local store, which prove without a read of the disk that a key is
// missing. The filters grow with the number of records, so those of a large store borrow from the runtime's memory budget.
// The store sets the atomic fields, and the runtime reads them. The zero value lends nothing.
type Filters struct {
	// Credit is the number of bytes that the store may borrow. It must not change once the store is open.
	Credit int64
	// Borrowed is the number of bytes by which the store's cache has grown.
	Borrowed atomic.Int64
	// SaveReads is set while the filters are in memory, but most records probably are not. Even a short scan then
	// costs far more than the lookup of a missing key.
	SaveReads atomic.Bool
}
