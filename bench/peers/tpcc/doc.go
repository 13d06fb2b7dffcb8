// Package tpcc is a load that is derived from TPC-C: a wholesaler's terminals enter orders and payments, deliver
// the orders, and ask about orders and stock. Its API can change in any release. Clause numbers refer to revision
// 5.11 of the specification.
//
// The load runs on any [Database]. [Quern] keeps the rows in grains, and [Postgres] in tables with a PL/pgSQL
// function for each transaction. Given the same inputs, both return the same replies and end with the same rows.
// [Start] loads a database, [Run.Step] runs a transaction, and [Run.Check] checks the consistency conditions.
//
// Its figures are not TPC-C results, and cannot be compared with those. docs/reference/benchmarks.md lists
// the departures from the specification, and the side that each favors.
package tpcc
