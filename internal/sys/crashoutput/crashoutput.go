// Package crashoutput borrows Go's crash output if the program does not use it. A process has only one such file;
// see [debug.SetCrashOutput].
package crashoutput

import (
	"errors"
	"os"
	"runtime/debug"
	"sync"
)

// ErrInUse means that the program has its own crash output.
var ErrInUse = errors.New("the program has called debug.SetCrashOutput")

var (
	mu       sync.Mutex
	borrower *os.File // the file of the latest Borrow, or nil after its Return; guarded by mu
)

// Borrow makes Go write its crash output to f, which must stay open until [Return]. It replaces the file of an
// earlier Borrow, but fails with [ErrInUse] instead of replacing any other.
func Borrow(f *os.File) error {
	mu.Lock()
	defer mu.Unlock()
	if isOtherThan(borrower) {
		return ErrInUse
	}
	if err := debug.SetCrashOutput(f, debug.CrashOptions{}); err != nil {
		return err
	}
	borrower = f
	return nil
}

// Return ends the crash output if it still goes to f.
func Return(f *os.File) {
	mu.Lock()
	defer mu.Unlock()
	if f != borrower {
		return
	}
	if !isOtherThan(f) {
		_ = debug.SetCrashOutput(nil, debug.CrashOptions{}) // fails only for a file
	}
	borrower = nil
}
