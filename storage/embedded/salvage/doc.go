// Package salvage reads what is left of a damaged data directory or backup. It is part of Quern's engine;
// programs do not import it.
//
// It trusts no file, and changes none. It merges the intact blocks of Pebble's tables, and then applies the intact
// entries of the log, also those that follow a gap.
//
// Invariant: if the result differs from what the store has acknowledged, a report says so, within the limits of
// package journal. A report is as specific as the remains allow:
//
//   - A lost block or table is a hole, which is reported with its range of keys. Another table may still have a
//     record in that range. Unless that record is certainly newer, it is saved and reported by name.
//   - Lost entries of the log are reported with the times of the commits around them. Their keys are unknown.
//   - Without a usable MANIFEST, all tables in the directory are merged. A missing table then goes unnoticed, and an
//     obsolete one can bring back an older record.
package salvage
