//go:build unix

package crashoutput

import (
	"errors"
	"os"
	"runtime/debug"
	"testing"
)

func TestProgramKeepsItsOutput(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func() *os.File {
		f, err := os.CreateTemp(t.TempDir(), "")
		check(err)
		t.Cleanup(func() { _ = f.Close() })
		return f
	}
	want := func(f *os.File, when string) {
		t.Helper()
		if isSet := isOtherThan(nil); isOtherThan(f) || isSet != (f != nil) {
			t.Fatalf("the crash output is wrong %s", when)
		}
	}
	first, second, program := create(), create(), create()
	t.Cleanup(func() { check(debug.SetCrashOutput(nil, debug.CrashOptions{})) })

	check(Borrow(first))
	check(Borrow(second))
	Return(first)
	want(second, "after one of two nodes has closed")
	Return(second)
	want(nil, "after both have closed")

	check(Borrow(first))
	for range 2 { // the second call reuses the number of the borrowed descriptor
		check(debug.SetCrashOutput(program, debug.CrashOptions{}))
	}
	Return(first)
	want(program, "after the program has set it")
	if err := Borrow(second); !errors.Is(err, ErrInUse) {
		t.Errorf("got %v, want ErrInUse", err)
	}
	want(program, "after a refusal")
}
