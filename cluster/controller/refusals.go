package controller

import (
	"errors"
	"log/slog"
	"sync"

	"github.com/quern-io/quern/cluster"
)

// refusals tracks which calls the authority is denying, so that each denied call is logged only
// once.
type refusals struct {
	mu    sync.Mutex
	calls map[string]bool
}

// loggedElsewhere lists the calls whose errors are logged by their callers.
var loggedElsewhere = map[string]bool{"establish": true, "join": true, "announce": true, "sessions": true, "place": true}

// note logs the first denial of each call, and logs again once no call is being denied.
func (r *refusals) note(log *slog.Logger, call string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case errors.Is(err, cluster.ErrDenied) && !r.calls[call] && !loggedElsewhere[call]:
		if r.calls == nil {
			r.calls = make(map[string]bool)
		}
		r.calls[call] = true
		log.Error("Consul denied a call that this node needs", slog.String("call", call), slog.Any("err", err))
	case err == nil && r.calls[call]:
		delete(r.calls, call)
		if len(r.calls) == 0 {
			log.Info("Consul access restored")
		}
	}
}
