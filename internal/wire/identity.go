package wire

import "fmt"

// Cluster nodes use these headers to verify that they have reached the intended node. Clients do
// not send these headers.
const (
	// HeaderTo holds the [Identity] of the node that a request is addressed to. Any other node
	// rejects the request.
	HeaderTo = "quern-to-bin"
	// HeaderBy holds the [Identity] of the responding node. A node sends this header only if the
	// request had the header HeaderTo.
	HeaderBy = "quern-by-bin"
	// HeaderStoreCopy names the sender's copy of the store; see [OtherCopy].
	HeaderStoreCopy = "quern-store-copy"
)

// Identity encodes a node's cluster ID and name. The cluster ID has at most 255 bytes, and is
// empty for a standalone node.
func Identity(cluster []byte, node string) string {
	b := make([]byte, 0, 1+len(cluster)+len(node))
	b = append(append(b, byte(len(cluster))), cluster...)
	return string(append(b, node...))
}

// DescribeIdentity formats an identity for error messages, even if the identity is malformed.
func DescribeIdentity(identity string) string {
	if identity == "" || len(identity) <= int(identity[0]) {
		return "an unknown node"
	}
	cluster, node := identity[1:1+identity[0]], identity[1+identity[0]:]
	if cluster == "" {
		return fmt.Sprintf("standalone node %q", node)
	}
	return fmt.Sprintf("node %q of cluster %x", node, cluster)
}

// OtherCopy reports whether two nodes use different copies of a store, such as the original and a
// restored backup, which have the same ID. An empty name is unknown, and matches every copy.
func OtherCopy(a, b string) bool { return a != b && a != "" && b != "" }
