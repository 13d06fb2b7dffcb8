// Package tier tells a test how it was built.
//
// Build tags divide the tests into four tiers:
//
//   - A file without a tag needs no service and no child process.
//   - A file with the tag smoke may start the real binary, Consul and PostgreSQL, and must be quick.
//   - A file with the tag system may also start other programs.
//   - A file with the tag long may take minutes.
//
// No tag implies another. A file that two tiers need has a constraint such as "system || long".
package tier

// Size returns long if the tests were built with the tag long, and quick otherwise.
func Size[T any](quick, long T) T {
	if Long {
		return long
	}
	return quick
}
