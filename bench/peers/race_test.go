//go:build race

package peers

// raced reports whether the tests run with the race detector. The detector reports races
// in the other systems' code, which this project cannot fix. Its overhead also distorts every
// measurement.
const raced = true
