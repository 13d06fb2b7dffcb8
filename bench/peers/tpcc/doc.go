// Package tpcc is a load that is derived from TPC-C: a wholesaler's terminals enter orders and payments, deliver
// the orders, and ask about orders and stock. Its API can change in any release. Clause numbers refer to revision
// 5.11 of the specification.
//
// The load runs on any [Database]. [Quern] keeps the rows in grains, and [Postgres] in tables with a PL/pgSQL
// function for each transaction. Given the same inputs, both return the same replies and end with the same rows.
// [Start] loads a database, [Run.Step] runs a transaction, and [Run.Check] checks the consistency conditions.
//
// # Departures
//
// The figures are not TPC-C results, and cannot be compared with those. These departures from the specification, and
// differences between the sides, favor Quern:
//
//   - Terminals neither type nor think, so a few warehouses get the whole load (4.1.3, 5.2.5). PostgreSQL keeps their
//     rows locked during each commit.
//   - The published figures have four warehouses with a tenth of the items, customers and orders, which fit in memory
//     (4.2.2). An entry outside memory costs Quern more.
//   - There is no table of items (2.3.3). On both sides, the client supplies the prices, S_DIST and the names in H_DATA
//     from a cache. In Quern's transactions, one call cannot use the reply of another.
//   - Quern stores the lines inside their order, and so writes fewer records than PostgreSQL, which has rows (1.3).
//   - A refused order returns no data, and Quern may skip some of its calls (2.4.2.3, 2.4.3.4). That is 1% of the orders.
//
// These favor PostgreSQL:
//
//   - It runs at READ COMMITTED without foreign keys, and cannot recognize a retry. Quern is serializable, and its client
//     retries safely.
//   - It is tuned with generic plans and fill factors, and the client sorts the lines of an order, which prevents deadlocks.
//
// The effect of these is not known:
//
//   - StockLevel is two separate reads on Quern, and one snapshot on PostgreSQL (2.8.2.3).
//   - A delivery is not queued (2.7.2). It is one transaction on PostgreSQL, and ten concurrent calls on Quern.
//   - Rounds last seconds, so both sides defer checkpoints, vacuums or compactions (5.5).
//
// These favor neither side:
//
//   - There are no screens, so nothing computes an order's total. An address is one column, zero stands for null, and the
//     random constants are the same for every size (1.3, 2.1.6, 2.2).
//   - Condition 11 holds only until the first delivery, so the check adds the deliveries. The tests of atomicity,
//     isolation and durability are not run (3).
package tpcc
