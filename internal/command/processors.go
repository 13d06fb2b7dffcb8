package command

import (
	"net"
	"os"
	"runtime"
	"strings"
)

// spareNode halves GOMAXPROCS if the target is on this machine, so that the load generator does
// not starve the node of CPU. The returned function undoes the change. A GOMAXPROCS environment
// variable takes precedence.
func spareNode(target string) (restore func()) {
	all := runtime.GOMAXPROCS(0)
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(loadProcessors(target, all))
	}
	return func() { runtime.GOMAXPROCS(all) }
}

// loadProcessors returns how many processors the load generator may use, out of the given total.
func loadProcessors(target string, all int) int {
	for one := range strings.SplitSeq(target, ",") {
		host, _, err := net.SplitHostPort(strings.TrimSpace(one))
		if err == nil && (host == "" || host == "localhost" || net.ParseIP(host).IsLoopback()) {
			return max(1, all/2)
		}
	}
	return all
}
