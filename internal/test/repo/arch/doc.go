// Package arch enforces the import rules in docs/internals/tree.md. The package also checks that
// each part of a shard in package actors accesses only its own fields.
package arch
