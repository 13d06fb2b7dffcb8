// Package console tests the console in a real browser, and takes its screenshots for the manual.
//
// Each view must render without errors. BenchmarkLimits allows it 200 ms of CPU time. axe-core
// checks each view's accessibility on a desktop screen in light mode and on a phone screen in dark
// mode. The Tab key must reach each view's controls in order. At a width of 1,280 pixels, no table
// may break a word or a date.
package console
