package machine

import (
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"time"
)

// minDemand is the time for which the threads must have run or waited, before Capacity draws a conclusion.
const minDemand = 200 * time.Millisecond

// Capacity estimates how many processors the process can get while other processes compete for them. The zero value is
// ready to use. A Capacity is not safe for concurrent use.
type Capacity struct {
	// ran and waited are the sums of all threads at the last estimate.
	ran, waited time.Duration
	// denied is the part of their demand for which the threads have waited.
	denied float64
}

// Processors is like the function [Processors], but counts only the share of each processor that the threads have got
// since the previous estimate. Only Linux reports that share.
func (c *Capacity) Processors() float64 {
	c.update(os.DirFS("/proc/self/task"))
	return min(Processors(), float64(runtime.GOMAXPROCS(0))*(1-c.denied))
}

func (c *Capacity) update(threads fs.FS) {
	var ran, waited time.Duration
	all, _ := fs.ReadDir(threads, ".") // without the files, the threads count as never waiting
	for _, thread := range all {
		var ownRan, ownWaited time.Duration
		text, _ := fs.ReadFile(threads, thread.Name()+"/schedstat")
		if _, err := fmt.Sscan(string(text), &ownRan, &ownWaited); err == nil {
			ran += ownRan
			waited += ownWaited
		}
	}
	switch demand := ran - c.ran + waited - c.waited; {
	case ran <= c.ran || waited < c.waited: // a thread has ended
	case demand < minDemand:
		return
	default:
		c.denied = float64(waited-c.waited) / float64(demand)
	}
	c.ran, c.waited = ran, waited
}
