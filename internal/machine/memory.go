package machine

import (
	"cmp"
	"errors"
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// HeapShare limits the Go heap to the fraction 1/HeapShare of the memory that this process may
// use. The remaining memory is for stacks, kernel buffers and the page cache.
const HeapShare = 2

// Memory is the amount of memory that this process may use.
type Memory struct {
	Bytes uint64 // 0 if unknown
	// From names the limit that applies: "machine", "control group", "address space" or
	// "heap limit". The heap limit is set by GOMEMLIMIT or debug.SetMemoryLimit.
	From string
	// Err is the reason why the control group's limit is unknown. If Err is not nil, the process
	// may be killed before it has used the amount in the field Bytes.
	Err error
}

// FindMemory returns the smallest of these limits: the machine's memory, the limits of this
// process's control group and its ancestors, and HeapShare times the limit of the Go heap.
func FindMemory() Memory {
	total, _ := memlimit.FromSystem() // 0 on error
	group, err := memlimit.FromCgroup()
	for _, none := range []error{memlimit.ErrNoLimit, memlimit.ErrNoCgroup, memlimit.ErrCgroupsNotSupported} {
		if errors.Is(err, none) {
			err = nil
		}
	}
	m := Memory{Bytes: total, From: "machine", Err: err}
	if group != 0 && group < cmp.Or(total, math.MaxUint64) {
		m.Bytes, m.From = group, "control group"
	}
	if m.Bytes > math.MaxInt { // only on 32-bit platforms
		m.Bytes, m.From = math.MaxInt, "address space"
	}
	if heap := uint64(debug.SetMemoryLimit(-1)); heap < cmp.Or(m.Bytes, math.MaxInt64)/HeapShare {
		m.Bytes, m.From = heap*HeapShare, "heap limit"
	}
	return m
}
