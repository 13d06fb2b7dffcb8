package job

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// sameRequest is the period after the first signal in which further signals count as the same
// request to stop. A terminal and a supervisor may each send a signal for one request.
const sameRequest = 500 * time.Millisecond

// OnStop takes two callbacks. The first callback runs when this process receives SIGINT or
// SIGTERM, and the second runs if another such signal arrives at least half a second later. Each
// callback is called at most once, from a separate goroutine. The caller must call the returned
// function exactly once to stop listening for signals.
func OnStop(first, again func()) (release func()) {
	signals, quit := make(chan os.Signal, 1), make(chan struct{})
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go onStop(signals, quit, first, again)
	return func() {
		signal.Stop(signals)
		close(quit)
	}
}

func onStop(signals <-chan os.Signal, quit <-chan struct{}, first, again func()) {
	var asked time.Time
	for {
		select {
		case <-quit:
			return
		case <-signals:
		}
		switch {
		case asked.IsZero():
			asked = time.Now()
			first()
		case time.Since(asked) >= sameRequest:
			again()
			return
		}
	}
}
