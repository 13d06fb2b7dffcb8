//go:build !invariants && !long && !race

package invariants

// Enabled is true with the build tags invariants, long and race.
const Enabled = false
