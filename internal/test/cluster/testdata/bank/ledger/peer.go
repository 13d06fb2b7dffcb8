package ledger

import (
	"strconv"

	"github.com/quern-io/quern/grains"
)

// PeerCount is the number of peers, whose keys come from PeerKey.
const PeerCount = 120

// Peer is the state of a grain in the workload "big" of the Savina suite. It pings another peer, and sends its next
// ping when it has the pong.
type Peer struct {
	Running bool
	// Sent counts the peer's own pings, Pongs the answers to those, and Pings the pings of others.
	Sent, Pongs, Pings int
	// Strays counts the pongs that did not answer the latest ping.
	Strays int
}

var (
	// RunPeer starts or stops the pings of a peer. A peer can be started only once.
	RunPeer = grains.Write[bool, struct{}]("Peer", "Run")
	// ReadPeer returns the state of a peer.
	ReadPeer = grains.Read[struct{}, Peer]("Peer", "Read")

	ping = grains.Write[int, struct{}]("Peer", "Ping")
	pong = grains.Write[int, struct{}]("Peer", "Pong")
)

// Peers is the kind of peers.
var Peers = grains.New("Peer",
	grains.OnWrite(RunPeer, (*Peer).run),
	grains.OnWrite(ping, (*Peer).ping),
	grains.OnWrite(pong, (*Peer).pong),
	grains.OnRead(ReadPeer, func(p *Peer, _ *grains.View, _ struct{}) (Peer, error) { return *p, nil }),
)

// PeerKey returns the key of a peer.
func PeerKey(n int) string { return "peer-" + strconv.Itoa(n) }

func (p *Peer) run(t *grains.Turn, running bool) (struct{}, error) {
	p.Running = running
	if p.Sent == 0 {
		p.next(t)
	}
	return struct{}{}, nil
}

func (p *Peer) next(t *grains.Turn) {
	if p.Running {
		p.Sent++
		ping.Send(t, PeerKey((7*p.Sent+p.Pings)%PeerCount), p.Sent)
	}
}

func (p *Peer) ping(t *grains.Turn, number int) (struct{}, error) {
	p.Pings++
	pong.Send(t, t.Caller().Key, number)
	return struct{}{}, nil
}

func (p *Peer) pong(t *grains.Turn, number int) (struct{}, error) {
	if number != p.Sent || p.Pongs == p.Sent {
		p.Strays++
		return struct{}{}, nil
	}
	p.Pongs++
	p.next(t)
	return struct{}{}, nil
}
