// Package tier tells a test how it was built.
//
// Build tags divide the tests into three tiers:
//
//   - A file without a tag needs no service and no child process.
//   - A file with the tag system may start the real binary, Consul, PostgreSQL and other programs.
//   - A file with the tag long may take minutes, and may need an idle machine.
//
// Neither tag implies the other. A file that both tiers need has the constraint "system || long".
package tier

// Size returns long if the tests were built with the tag long, and quick otherwise.
func Size[T any](quick, long T) T {
	if Long {
		return long
	}
	return quick
}
