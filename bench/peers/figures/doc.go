// Package figures measures systems in alternating rounds, and turns the results into the tables and the chart of
// the documentation. Its API can change in any release.
//
// A [Meter] runs a [Comparison], and accepts a turn only if nothing else has used the machine meanwhile. Comparisons that
// share servers form a [Part], which is saved as soon as it is complete. [Publish] writes the parts into the pages.
//
// Each table names the commit that it describes, so parts can be measured at different times. The README's table, the
// chart and the list of losses are derived from the tables as they are published.
package figures
