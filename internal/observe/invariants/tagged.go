//go:build invariants

package invariants

// Enabled reports whether the checks run. The build tag invariants also enables Pebble's own checks.
const Enabled = true
