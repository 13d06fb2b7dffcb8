// Package data tests indexes, changes and migrations on a whole node, whose store can fail.
package data
