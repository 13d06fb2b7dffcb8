package wire

// These limits keep the queries on a stream from delaying its other operations, and bound their memory. A node fails a query
// that exceeds one with LIMIT, and the client repeats it as a gRPC call.
const (
	// MaxQueries is the number of queries that a stream may have in flight.
	MaxQueries = 256
	// MaxQueryRequest is the size of the largest encoded request.
	MaxQueryRequest = 16 << 10
	// MaxQueryReply is the size of the largest encoded reply.
	MaxQueryReply = 128 << 10
)
