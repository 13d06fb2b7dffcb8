package stack_test

import (
	"testing"
	"unsafe"

	"github.com/quern-io/quern/internal/sys/stack"
)

// TestReserveGrowsTheStack fails if the compiler learns to remove the frame.
func TestReserveGrowsTheStack(t *testing.T) {
	var local byte
	before := uintptr(unsafe.Pointer(&local))
	stack.Reserve[[64 << 10]byte]()
	if uintptr(unsafe.Pointer(&local)) == before {
		t.Error("the stack has not moved")
	}
}
