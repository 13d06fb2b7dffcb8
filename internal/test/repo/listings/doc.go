// Package listings runs the listings in the manual exactly as they are written. Each section of a
// page runs in an empty directory, and a listing's language determines how the listing is tested:
//
//   - sh is run by bash. A command that runs until Ctrl-C is interrupted at the end of its
//     section. If a section does not start its own node, it uses a node that is shared by the
//     whole page. The make command is stubbed out, and the test checks instead that .ci/run
//     builds the target.
//   - console contains commands, which start with "$ ", and their expected output. An ellipsis
//     in the output matches any text.
//   - go is either an excerpt from an example, which is tested elsewhere, or a whole program,
//     which is built and run.
//   - sql is run by the superuser of a PostgreSQL server. The tests in storage/postgres run
//     the statement that needs Quern's tables.
//   - hcl is either configuration, with which a Consul agent must start, or ACL rules, which
//     the tests in cluster/consul must cover.
//
// docs/guide/start.md runs as a whole, in one shell and one directory. If a listing on that page begins
// with a file name, the listing is saved to that file. A text listing is the expected output of
// the preceding commands. The README repeats a listing of that page, which runs only there.
//
// The manual gives restores and moves as numbered steps. testdata/procedures.md has a script for each, and
// runs like a page.
//
// The listings use fixed ports, so the tests run in their own network namespace.
package listings
