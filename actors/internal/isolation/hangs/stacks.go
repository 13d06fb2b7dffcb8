package hangs

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
)

const (
	// maxDumped is the largest number of goroutines whose stacks are dumped after a hang. A dump stops the whole
	// process, for about a microsecond for each frame.
	maxDumped = 2_000
	// A dump has room for stackBytes for each goroutine, and for between minStacks and maxStacks in all.
	stackBytes = 16 << 10
	minStacks  = 1 << 20
	maxStacks  = 64 << 20
)

// allStacks stops all goroutines once, and returns their stacks.
func allStacks() []byte {
	all := make([]byte, max(minStacks, min(runtime.NumGoroutine(), maxStacks/stackBytes)*stackBytes))
	return all[:runtime.Stack(all, true)]
}

// stacksIfFew is the default of Config.Stacks.
func stacksIfFew() []byte {
	if runtime.NumGoroutine() > maxDumped {
		return nil
	}
	return allStacks()
}

// waitingHeader matches the start of the stack of a goroutine that waits for the program or for the outside
// world. Other goroutines need only a processor or the garbage collector. The state semacquire can mean either,
// so it counts only for the lock of a file or a connection.
var waitingHeader = regexp.MustCompile(`^goroutine [^[]*\[(chan |select|sleep|sync|IO wait|syscall|coroutine|semacquire.*\ninternal/poll\.)`)

// Waiting is a set of receivers whose methods wait.
type Waiting map[string]bool

// WaitingIn returns the receivers for which a goroutine waits inside a method. The method is named like [Hang.Func].
// WaitingIn stops all goroutines for a moment, so it is only for test worlds.
func WaitingIn(method string) Waiting {
	found := make(Waiting)
	frame := regexp.MustCompile(regexp.QuoteMeta(method) + `\((0x[0-9a-f]+)`)
	for stack := range strings.SplitSeq(string(allStacks()), "\n\n") {
		if match := frame.FindStringSubmatch(stack); match != nil && waitingHeader.MatchString(stack) {
			found[match[1]] = true
		}
	}
	return found
}

// Has reports whether the set has a pointer.
func (w Waiting) Has(receiver any) bool { return w[fmt.Sprintf("%p", receiver)] }
