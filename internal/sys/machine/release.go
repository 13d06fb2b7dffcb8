package machine

import (
	"cmp"
	"runtime/debug"
	"sync"
)

// Module is the path of Quern's module.
const Module = "github.com/quern-io/quern"

// Release returns the version of Quern in this program, or "(devel)" if the build has not recorded it.
func Release() string { return release() }

var release = sync.OnceValue(func() string {
	const unknown = "(devel)"
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return unknown
	}
	for _, m := range append(info.Deps, &info.Main) {
		if m.Path == Module {
			return cmp.Or(cmp.Or(m.Replace, m).Version, unknown)
		}
	}
	return unknown
})
