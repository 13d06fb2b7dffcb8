// Package clock reads the two clocks on which correctness depends. Leases use a clock that cannot
// be set and that keeps running while the process or the machine is suspended. Epochs and the
// clocks of shards use the time of day. A binary that is built with the tag shiftedclock, as some
// tests do, sees a wrong time of day.
package clock
