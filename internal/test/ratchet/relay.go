package main

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// chainHops is the number of messages that follow one call of the load "chain".
const chainHops = 8

// A relay is a grain that sends messages, sets reminders and starts tasks.
type relay struct{ Turns int }

// A token is at the relay with the key keyOf(At), and is passed on Hops more times.
type token struct{ At, Hops int }

var (
	pass     = grains.Write[token, struct{}]("Relay", "Pass")
	remind   = grains.Write[time.Duration, struct{}]("Relay", "Remind")
	delegate = grains.Write[int, struct{}]("Relay", "Delegate")
	echo     = grains.NewTask[int, int]("Relay", "Echo")
)

func relayKind() *grains.Kind {
	return grains.New("Relay",
		grains.OnWrite(pass, func(r *relay, t *grains.Turn, in token) (struct{}, error) {
			r.Turns++
			if in.Hops == 0 {
				performed <- struct{}{}
			} else {
				pass.Send(t, keyOf(in.At+1), token{At: in.At + 1, Hops: in.Hops - 1})
			}
			return struct{}{}, nil
		}),
		// Each reminder replaces the previous one. The clock is stopped, so only an overdue reminder runs.
		grains.OnWrite(remind, func(r *relay, t *grains.Turn, delay time.Duration) (struct{}, error) {
			r.Turns++
			pass.Send(t, t.Key(), token{}, grains.Named("alarm"), grains.At(t.Now().Add(delay)))
			return struct{}{}, nil
		}),
		grains.OnWrite(delegate, func(r *relay, t *grains.Turn, n int) (struct{}, error) {
			r.Turns++
			echo.Start(t, n)
			return struct{}{}, nil
		}),
		grains.OnTask(echo,
			func(_ *grains.TaskTurn, n int) (int, error) { return n, nil },
			func(r *relay, _ *grains.Turn, _ grains.Result[int, int]) error {
				r.Turns++
				performed <- struct{}{}
				return nil
			}))
}
