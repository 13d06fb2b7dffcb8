package grainstest

import (
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// maxRequestBytes is the size of the largest request that a node accepts from the network.
	maxRequestBytes = 1 << 20
	// envelopeBytes allows for what a node adds to a request that it forwards.
	envelopeBytes = 128
)

// logLargeRequest logs a call that works only on the node that owns its grain. The test goes on, because
// the program may run on a single node.
func (k *watched) logLargeRequest(t *kind.Turn, command *quernv1.GrainCommand) {
	if t.Message || t.Ended != nil {
		return
	}
	if size := command.SizeVT() + envelopeBytes; size > maxRequestBytes {
		k.tb.Logf("grainstest: the request of %s/%s is too large for all nodes but the owner of %q: about %d bytes, limit %d; %s",
			command.GetKind(), command.GetMethod(), t.Key(), size, maxRequestBytes, kind.EncodedSizes)
	}
}
