//go:build long

package cluster

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
)

// upgradeDuringPings upgrades a cluster while grains ping each other as fast as they can, and then kills its nodes in turn.
// All shards are on one node, so most messages run ahead.
func upgradeDuringPings(t *testing.T) {
	t.Helper()
	t.Parallel()
	b := newBank(t, setting{replicated: true, onLeader: true}, releasedBank)
	b.runPeers(true)
	for node := 1; node <= b.nodes; node++ {
		b.awaitPongs()
		_, err := b.cluster.Node(node).Stop(soon(t))
		b.check(err)
		b.programs[node] = presentBank
		b.restart(node)
		b.votes()
	}
	for node := 1; node <= b.nodes; node++ {
		b.awaitPongs()
		b.crash(node)
		b.votes()
	}
	b.awaitPongs()
	b.runPeers(false)
	var total ledger.Peer
	for n := range ledger.PeerCount {
		b.awaitPeer(n, func(p ledger.Peer) bool { return p.Pongs == p.Sent })
	}
	for n := range ledger.PeerCount {
		p := b.awaitPeer(n, func(ledger.Peer) bool { return true })
		total.Sent += p.Sent
		total.Pings += p.Pings
		total.Strays += p.Strays
	}
	t.Logf("pings=%d", total.Sent)
	if total.Pings != total.Sent || total.Strays != 0 {
		t.Errorf("%d pings were sent and %d received, and %d pongs were repeated", total.Sent, total.Pings, total.Strays)
	}
	b.stopPayers()
	b.audit()
}

func (b *bank) runPeers(running bool) {
	b.t.Helper()
	for n := range ledger.PeerCount {
		_, err := ledger.RunPeer.Call(soon(b.t), b.client, ledger.PeerKey(n), running)
		b.check(err)
	}
}

// awaitPongs waits until each peer has got a further pong, which it never would after a lost message.
func (b *bank) awaitPongs() {
	b.t.Helper()
	for n := range ledger.PeerCount {
		before := b.awaitPeer(n, func(ledger.Peer) bool { return true })
		b.awaitPeer(n, func(p ledger.Peer) bool { return p.Pongs > before.Pongs })
	}
}

func (b *bank) awaitPeer(n int, wanted func(ledger.Peer) bool) ledger.Peer {
	b.t.Helper()
	var last ledger.Peer
	for ctx := soon(b.t); ; hold(b.t, 5*time.Millisecond) {
		p, err := ledger.ReadPeer.Call(ctx, b.client, ledger.PeerKey(n), struct{}{})
		if err != nil {
			b.t.Fatalf("%s is still %+v: %v", ledger.PeerKey(n), last, err)
		}
		if wanted(p) {
			return p
		}
		last = p
	}
}
