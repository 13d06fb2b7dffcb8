// Package figures measures systems in alternating rounds, and turns the results into the tables and the chart of
// the documentation. Its API can change in any release.
//
// A [Meter] runs a [Comparison], and accepts a turn only if nothing else has used the machine meanwhile. The comparisons
// of one table form a [Part], which is run twice on new servers, so that the table can say how well its ratios repeat.
// A part is saved as soon as it is complete. [Publish] writes the parts into the pages.
//
// Each table names the commit that it describes, so parts can be measured at different times. The README's table, the
// chart, the list of losses and the summary of the agreement are derived from the tables as they are published.
package figures
