package hangs

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
)

// maxStacks limits the size of the dump of all goroutines.
const maxStacks = 64 << 20

func allStacks() (all []byte) {
	for size := 1 << 20; len(all) == cap(all) && size <= maxStacks; size *= 2 {
		all = make([]byte, size)
		all = all[:runtime.Stack(all, true)]
	}
	return all
}

// waitingHeader matches the start of the stack of a goroutine that waits for the program or for the outside
// world. Other goroutines need only a processor or the garbage collector. The state semacquire can mean either,
// so it counts only for the lock of a file or a connection.
var waitingHeader = regexp.MustCompile(`^goroutine [^[]*\[(chan |select|sleep|sync|IO wait|syscall|coroutine|semacquire.*\ninternal/poll\.)`)

// Waiting is a set of receivers whose methods wait.
type Waiting map[string]bool

// WaitingIn returns the receivers for which a goroutine waits inside a method. The method is named like [Hang.Func].
// WaitingIn stops all goroutines for a moment.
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
