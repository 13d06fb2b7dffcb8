// Package txn tests transactions on a whole node, whose store can fail.
package txn
