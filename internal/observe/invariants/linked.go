//go:build !invariants

package invariants

// mode is "on" if the linker's flag -X has set it. Unlike the build tag, that flag lets tests use the same
// compiled packages as a normal build.
var mode string

// Enabled reports whether the checks run.
var Enabled = mode == "on"
