package manual

import (
	"math"
	"strings"
	"testing"
	"time"
)

// TestConstantsAgree checks what the code requires of constants that cannot be derived from each other,
// usually because their packages may not import each other.
func TestConstantsAgree(t *testing.T) {
	t.Parallel()
	s := newSource(root)
	of := func(constant string) int64 {
		folder, name, _ := strings.Cut(constant, ".")
		n, err := s.number(folder, name)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	const ms = int64(time.Millisecond)
	for _, c := range []struct {
		name   string
		limit  int64
		reason string
	}{
		{"keyspace.MaxShards", math.MaxUint16 + 1, "wire.Command.Hash selects the shard"},
		{"keyspace.MaxShards", 1 << of("internal/kind/fanout.positionShift"), "a message's position follows the bits of its shard"},
		{"grains/grainstest.maxRequestBytes", of("server.defaultMaxMessageBytes"), "a test world logs the requests that a node would refuse"},
		{"internal/wire.MaxBatch", math.MaxUint16, "commandBatch.sliceOf has 16 bits"},
		{"internal/wire/callinfo.MaxMetaBytes", math.MaxUint16, "a length in the metadata has two bytes"},
		{"server/internal/stream.streamMethods", math.MaxUint16 - 1, "the highest wire.Command.Method is never assigned"},
		{"server/internal/stream.streamRefs", math.MaxUint16 - 1, "the highest wire.Command.Session is never assigned"},
		{"actors/internal/idempotency.WindowSize", math.MaxUint16, "a batch has 16 bits for the distance to the settled number"},
		{"grains.MaxTransactionSteps", math.MaxUint8 + 1, "transaction.participantOf has 8 bits"},
		{"grains.maxRetryDelay", math.MaxUint32 * ms, "a task stores its delays in 32 bits"},
		{"actors.lastRetry", math.MaxUint32, "message.delayAfter shifts a delay by 31 bits"},
		{"actors/internal/commit.maxIntervals", math.MaxUint8, "gate.intervals has 8 bits"},
		{"cluster/routing.linkRefs", of("server/internal/stream.streamRefs"), "the other node refuses higher references"},
		{"client.sessionWindow", of("actors/internal/idempotency.WindowSize"), "a shard refuses numbers beyond its window"},
		{"client.maxUnaryWaits", of("server.defaultMaxStreams") - 1, "a release must pass the waiters on their connection"},
		{"cluster/controller.renewBatch", of("cluster/consul.maxOps"), "a renewal is one transaction"},
		{"internal/node/contents.maxGetBytes", of("client.defaultMaxMessageBytes"), "a client must accept the response"},
		{"grains.MaxValueBytes", of("internal/command.maxStdin") - 1, "the command must read every valid value"},
		{"grains.MaxTransactionBytes", of("internal/command.maxTxnFile") - 1, "the command must read every valid transaction"},
		{"storage/embedded.defaultMaxFrame", of("storage/embedded/segments.maxBytes"), "a segment must hold any commit"},
		{"internal/kind.SlowLimit", of("internal/node.minRetention"), "a result must outlast a slow handler"},
		{"client.defaultPatience", of("internal/node.minRetention"), "a result must outlast the automatic retries"},
		{"handles.releaseGrace", of("actors.slowGrace") / 2, "a release must end before the next run of its handler begins"},
		{"handles.maxPause", of("grains/lock.gracePeriod") * ms / 2, "a waiter must return in time to keep its position"},
		{"internal/node.endStreamsTimeout", of("server.withdrawalTimeout") - 1, "EndStreams must not report a running call as withdrawn"},
		{"server.defaultHandshakeTimeout", of("internal/security/certs.longestHandshake"), "no handshake may outlast that time"},
	} {
		if n := of(c.name); n > c.limit {
			t.Errorf("%s is %d, limit %d: %s", c.name, n, c.limit, c.reason)
		}
	}
}
