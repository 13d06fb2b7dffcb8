// Package manual generates the manual's tables from the code. A page marks the position of the
// table NAME with two lines:
//
//	<!-- generated: NAME -->
//	<!-- end -->
//
// "make docs" writes the table between these two lines, and internal/test/repo/docscheck fails if
// a table is out of date. To add a table, add a function to [tables]. The function reads the code
// through a [source].
package manual
