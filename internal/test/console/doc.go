// Package console tests the console in a real browser, and takes its screenshots for the manual.
//
// Each view must render without errors. BenchmarkLimits allows it 200 ms of CPU time. axe-core
// checks each view's accessibility on a desktop screen in light mode and on a phone screen in dark
// mode. The Tab key must reach each view's controls in order. At widths of 800 and 1,280 pixels, each table
// must fit without breaking a word or a date. The flag -survey saves pictures of all those views.
//
// The tests of writes, outages and signing in reach the node through a network that delays each request by 100 ms, and can
// lose or hold replies. One test has nginx in front of the node.
package console
