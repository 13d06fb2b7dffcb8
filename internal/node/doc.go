// Package node assembles a node from its components. These are the runtime with its kinds of
// grains, a store and the server, plus the controller and the router if the node belongs to a
// cluster. Package quern is the public API on top of this package.
//
// A standalone node owns all shards, and its server calls the runtime directly. In a cluster node,
// the router sits between the server and the runtime, and forwards operations for the shards that
// other nodes own. [Open] starts the components in dependency order, and [Node.Close] stops them
// in the order in which a call passes through them.
//
// The subpackages backups, contents, health and replica each declare what they need from a node.
package node
