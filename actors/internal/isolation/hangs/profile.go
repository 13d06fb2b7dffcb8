package hangs

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
)

// A process with many goroutines is examined through Go's goroutine profile, which does not keep them stopped. But a
// profile lacks the arguments that identify a run, so it yields only candidates.

// maxCandidates limits the stacks in the log record of one hang.
const maxCandidates = 5

// candidate is a stack that may belong to an abandoned run.
type candidate struct {
	stack      string
	goroutines int
	waits      bool
}

// waitingFrame matches the start of a profiled stack whose goroutine is not computing.
var waitingFrame = regexp.MustCompile(`^(runtime\.(gopark|cgocall|coroswitch)|[\w./]*(syscall|unix)\.)`)

// inspectProfile is like inspect, and returns the stacks of the candidates.
func (n *Node) inspectProfile(of *handlerState, r *Run, h Hang) string {
	// The handler's earlier runs may be in another place, where the same method has another receiver.
	method := h.Func[strings.LastIndex(h.Func, ")")+1:]
	all := profiledIn(method)
	named := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return !strings.Contains(c.stack, "."+h.Method+"\n") })

	n.mu.Lock()
	defer n.mu.Unlock()
	if waiting, computing := count(named); waiting+computing >= max(1, of.abandoned) {
		all = named
	}
	if len(all) == 0 {
		return notFound
	}
	if !r.ended {
		// Healthy runs compute too. The handler spins only if its abandoned runs cannot all be waiting.
		waiting, computing := count(all)
		of.spins = computing > 0 && waiting < of.abandoned
		all = slices.DeleteFunc(all, func(c candidate) bool { return c.waits == of.spins })
	}
	all = slices.DeleteFunc(all, func(c candidate) bool { return !strings.Contains(c.stack, h.Func+"\n") })
	var text strings.Builder
	text.WriteString("the process has too many goroutines to identify the run; it may have one of these stacks\n")
	for _, c := range all[:min(len(all), maxCandidates)] {
		fmt.Fprintf(&text, "\ngoroutines: %d\n%s", c.goroutines, c.stack)
	}
	return text.String()
}

func count(all []candidate) (waiting, computing int) {
	for _, c := range all {
		if c.waits {
			waiting += c.goroutines
		} else {
			computing += c.goroutines
		}
	}
	return waiting, computing
}

// profiledIn returns the stacks that have a function whose name ends in suffix, the most frequent first.
func profiledIn(suffix string) (found []candidate) {
	var profile strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // a Builder never fails
	_, entries, _ := strings.Cut(profile.String(), "\n")
	for entry := range strings.SplitSeq(entries, "\n\n") {
		if !strings.Contains(entry, suffix+"+0x") || strings.Contains(entry, tracer+"+0x") {
			continue
		}
		// The lines after the header omit the runtime's frames, and may have the program's labels.
		header, _, _ := strings.Cut(entry, "\n")
		number, addresses, _ := strings.Cut(header, " @ ")
		if goroutines, err := strconv.Atoi(number); err == nil {
			stack := symbolize(addresses)
			found = append(found, candidate{stack: stack, goroutines: goroutines, waits: waitingFrame.MatchString(stack)})
		}
	}
	return found
}

// symbolize returns the functions and the lines for a list of return addresses.
func symbolize(addresses string) string {
	var callers []uintptr
	for address := range strings.FieldsSeq(addresses) {
		if pc, err := strconv.ParseUint(address, 0, 64); err == nil {
			callers = append(callers, uintptr(pc))
		}
	}
	var stack strings.Builder
	frames := runtime.CallersFrames(callers)
	for {
		frame, more := frames.Next()
		fmt.Fprintf(&stack, "%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
		if !more {
			return stack.String()
		}
	}
}
