package stream

import "github.com/quern-io/quern/internal/wire"

// This file tells the streams whether the node is ready. A standalone node tells them nothing, because its
// clients have no other node.

// AnnounceReadiness reports whether the node is ready, and tells all streams if that has changed.
func (g *Service) AnnounceReadiness() (ready bool) {
	g.announcing.Lock()
	defer g.announcing.Unlock()
	ready = g.cfg.Peer == nil || g.backend.Ready() == nil
	if wasReady := !g.unready.Swap(!ready); wasReady == ready {
		return ready
	}
	for s := range g.open.Range {
		if s, ok := s.(*stream); ok {
			s.announce(ready)
		}
	}
	return ready
}

// Unready reports whether the last announcement was that the node is not ready.
func (g *Service) Unready() bool { return g.unready.Load() }

// register sends a new stream's hello together with the node's readiness, and adds the stream to g.open.
func (g *Service) register(s *stream) {
	g.AnnounceReadiness() // the node may have become ready a moment ago
	g.announcing.Lock()
	defer g.announcing.Unlock()
	g.open.Store(s, nil)
	if g.Unready() {
		s.announce(false)
	}
	s.wakeWriter()
}

func (s *stream) announce(ready bool) {
	s.mu.Lock()
	s.out.origins = wire.AppendReady(s.out.origins, ready)
	s.mu.Unlock()
	s.wakeWriter()
}
