package controller

import (
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/observe/problem"
)

// deniedCall is the message of a denial, and therefore the name of its problem.
const deniedCall = "Consul denied a call that this node needs"

// refusals tracks which calls the authority is denying, so that each denied call is logged only
// as often as it takes to keep the problem visible.
type refusals struct {
	mu    sync.Mutex
	calls map[string]time.Time // when each denied call was last logged
}

// loggedElsewhere lists the calls whose errors are logged by their callers. A node whose join is denied
// reports that Consul is away.
var loggedElsewhere = map[string]bool{"establish": true, "join": true}

// note logs the denials of each call, and logs again once no call is being denied.
func (r *refusals) note(log *slog.Logger, call string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	logged, denied := r.calls[call]
	switch {
	case errors.Is(err, cluster.ErrDenied) && time.Since(logged) >= problem.RepeatEvery && !loggedElsewhere[call]:
		if r.calls == nil {
			r.calls = make(map[string]time.Time)
		}
		r.calls[call] = time.Now()
		log.Error(deniedCall, slog.String("call", call), slog.Any("err", err),
			problem.ConsulDenied.Recent())
	case err == nil && denied:
		delete(r.calls, call)
		if len(r.calls) == 0 {
			log.Info("Consul access restored", problem.Solved(deniedCall))
		}
	}
}
