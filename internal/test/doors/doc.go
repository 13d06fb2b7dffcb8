// Package doors checks that a call means the same however it arrives. A door is a way into a node, such as
// gRPC or the shell. TestEveryDoor runs each situation through each door, and expects the same results.
package doors
