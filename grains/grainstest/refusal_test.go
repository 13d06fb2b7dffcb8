package grainstest_test

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestWrappedRefusals(t *testing.T) {
	t.Parallel()
	const declined = failure.Refusal("DECLINED")
	var (
		write = grains.Write[int, int]("Test", "Write")
		slow  = grains.Write[int, int]("Test", "Slow")
		begin = grains.Write[int, int]("Test", "Begin")
		read  = grains.Read[int, int]("Test", "Read")
		task  = grains.NewTask[int, int]("Test", "Task")
	)
	// outcomes returns what becomes of an error in each sort of handler.
	outcomes := func(err error) map[string]error {
		got := map[string]error{}
		w := grainstest.New(t, grains.New("Test",
			grains.OnWrite(write, func(*int, *grains.Turn, int) (int, error) { return 0, err }),
			grains.OnWrite(slow, func(*int, *grains.SlowTurn, int) (int, error) { return 0, err }),
			grains.OnRead(read, func(*int, *grains.View, int) (int, error) { return 0, err }),
			grains.OnWrite(begin, func(_ *int, t *grains.Turn, _ int) (int, error) {
				write.Send(t, "other", 0)
				task.Start(t, 0, grains.Attempts(1))
				return 0, nil
			}),
			grains.OnRefusal(write, func(_ *int, _ *grains.Turn, r grains.Refused[int]) error { got["message"] = r.Why; return nil }),
			grains.OnTask(task, func(*grains.TaskTurn, int) (int, error) { return 0, err },
				func(_ *int, _ *grains.Turn, r grains.Result[int, int]) error { got["task"] = r.Err; return nil })))
		_, got["write"] = write.Call(t.Context(), w, "k", 0)
		_, got["slow"] = slow.Call(t.Context(), w, "k", 0)
		_, got["read"] = read.Call(t.Context(), w, "k", 0)
		got["task"] = nil
		if _, err := begin.Call(t.Context(), w, "k", 0); err != nil {
			t.Fatal(err)
		}
		if len(w.Stuck()) > 0 { // a message that fails does not come back
			got["message"] = failure.HandlerFailed
		} else if got["message"] == nil {
			t.Error("the message has neither failed nor come back")
		}
		return got
	}
	expired := declined.Refuse("the card has expired")
	received := outcomes(expired)["write"]
	if !errors.Is(received, expired) {
		t.Errorf("a caller in the same process cannot find the handler's own error in %v", received)
	}
	for name, row := range map[string]struct{ returned, want error }{
		"constant":              {fmt.Errorf("pay: %w", declined), declined},
		"with a message":        {fmt.Errorf("order: %w", fmt.Errorf("pay: %w", expired)), declined},
		"joined":                {errors.Join(io.EOF, declined), declined},
		"with its cause":        {fmt.Errorf("%w: %w", declined, failure.New(failure.Limit, "inner")), declined},
		"of a call, passed on":  {received, declined},
		"of a call, wrapped":    {fmt.Errorf("pay: %w", received), failure.HandlerFailed},
		"as a failure's cause":  {failure.Wrap(declined, failure.Overloaded, "later"), failure.HandlerFailed},
		"a failure, not a name": {fmt.Errorf("pay: %w", failure.New(failure.Refused, "no")), failure.HandlerFailed},
	} {
		for handler, got := range outcomes(row.returned) {
			if !errors.Is(got, row.want) {
				t.Errorf("%s, in a %s handler: got %v, want %v", name, handler, got, row.want)
			}
		}
	}
}
