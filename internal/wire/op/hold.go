package op

import "github.com/quern-io/quern/handles"

// Hold is the method with which the shards of a transaction send each other a HoldRequest. It exists only on
// the streams between nodes. It does not count as a write, because every step may be repeated.
var Hold = &handles.Method{Kind: handles.KindTransaction, Name: "Hold", Procedure: "/quern.v1.PeerService/Hold"}
