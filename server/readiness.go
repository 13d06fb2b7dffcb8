package server

import "time"

// This file sends the clients of a cluster's node elsewhere while the node is not ready. The node rejects
// nothing for that reason, because it may still be able to forward calls, and a client may have no other node.

const (
	// readyPoll is the interval at which the server checks the backend's readiness.
	readyPoll = 250 * time.Millisecond
	// A node that has not been ready for dismissAfter ends its watches, which may be missing changes. It does so
	// again every dismissEvery, because their clients may have come back.
	dismissAfter = time.Second
	dismissEvery = 5 * time.Second
)

// followReadiness passes the backend's readiness on to the streams and the watches, until the server stops.
func (s *Server) followReadiness() {
	ticker := time.NewTicker(readyPoll)
	defer ticker.Stop()
	var dismissAt time.Time // zero while the node is ready
	for {
		select {
		case <-ticker.C:
		case <-s.stopping:
			return
		}
		switch now := time.Now(); {
		case s.streams.Announce():
			dismissAt = time.Time{}
		case dismissAt.IsZero():
			dismissAt = now.Add(dismissAfter)
		case !now.Before(dismissAt):
			dismissAt = now.Add(dismissEvery)
			s.control.Watches.Dismiss()
			if h := s.cfg.Handlers; h != nil {
				h.watches.Dismiss()
			}
		}
	}
}
