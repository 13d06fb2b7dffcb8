package wire

import "google.golang.org/protobuf/encoding/protowire"

// This file has the functions that a node uses to forward requests and replies.

// AppendRawOperation appends an operation whose request is already encoded.
func AppendRawOperation(b []byte, o *Operation) []byte {
	b, start := begin(b, requestOperations)
	b = appendUint(b, operationID, o.ID)
	b = appendUint(b, operationMethod, uint64(o.Method))
	b = appendBytes(b, operationRequest, o.Request)
	return end(o.appendTrailer(b), start)
}

// AppendNode announces that the sender is the cluster node with the given name.
func AppendNode(b []byte, name string) []byte { return appendBytes(b, requestNode, name) }

// AppendLeave cancels a waiting operation that the client may retry later.
func AppendLeave(b []byte, id uint64) []byte {
	return protowire.AppendVarint(appendTag(b, requestLeaves, protowire.VarintType), id)
}

// AppendRawReply appends a reply that is already encoded.
func AppendRawReply(b []byte, id uint64, index uint32, reply []byte) []byte {
	b, start := begin(b, responseReplies)
	b = appendUint(b, replyID, id)
	b = appendBytes(b, replyReply, reply)
	return end(appendUint(b, replyPlace, uint64(index)), start)
}
