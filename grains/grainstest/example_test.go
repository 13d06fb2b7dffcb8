package grainstest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/examples/wallet"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

// A message arrives exactly once, even if the power fails and the caller retries.
func Example() {
	t := new(exampleT) // a test uses its *testing.T
	defer t.end()
	ctx := t.Context()

	w := grainstest.New(t, wallet.NewAccountKind())
	alice := wallet.AccountAt(w, "alice")
	fmt.Println(alice.Deposit(ctx, 100))
	for range 2 {
		if err := alice.IdempotencyKey("rent").Pay(ctx, wallet.Payment{To: "bob", Cents: 30}); err != nil {
			t.Fatal(err)
		}
		w.Crash()
	}
	w.Settle()
	fmt.Println(wallet.AccountAt(w, "bob").Balance(ctx))
	// Output:
	// 100 <nil>
	// 30 <nil>
}

// A workflow waits an hour for a signal that never comes.
func ExampleWorld_Advance() {
	t := new(exampleT) // a test uses its *testing.T
	defer t.end()
	ctx := t.Context()

	w := grainstest.New(t, wallet.NewTopUpKind(nil))
	run := wallet.TopUpAt(w, "order-17")
	if _, err := run.Start(ctx, wallet.Payment{To: "alice", Cents: 100}); err != nil {
		t.Fatal(err)
	}
	w.Advance(2 * time.Hour)
	_, err := run.Wait(ctx)
	fmt.Println(errors.Is(err, workflow.TimedOut))
	// Output: true
}

// exampleT stands in for the *testing.T that an example lacks. It prints errors, which fails the example.
type exampleT struct {
	testing.TB

	cleanups []func()
}

func (*exampleT) Helper()                           {}
func (*exampleT) Context() context.Context          { return context.Background() }
func (*exampleT) Output() io.Writer                 { return io.Discard }
func (*exampleT) Logf(string, ...any)               {}
func (*exampleT) Errorf(format string, args ...any) { fmt.Printf(format+"\n", args...) }
func (*exampleT) Fatal(args ...any)                 { log.Panic(args...) }
func (*exampleT) Fatalf(format string, args ...any) { log.Panicf(format, args...) }
func (t *exampleT) Cleanup(f func())                { t.cleanups = append(t.cleanups, f) }

func (t *exampleT) end() {
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}
