package replicated

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage/internal/throttle"
)

// advice travels with a heartbeat or its response, as a message in the field Responses, which raft uses only within
// a process. The zero value is not sent.
type advice struct {
	pace   throttle.Pace // see pacing
	needed uint64        // see logHolds
}

// advise adds this replica's advice to a heartbeat or a heartbeat response.
func (c *core) advise(m *raftpb.Message) {
	var a advice
	if m.GetType() == raftpb.MsgHeartbeat {
		a = advice{pace: c.pacing.agreed, needed: c.holds.needed}
	} else if m.GetType() == raftpb.MsgHeartbeatResp {
		a.pace = c.pacing.own
	}
	if a != (advice{}) {
		m.Responses = []*raftpb.Message{{RejectHint: new(uint64(a.pace)), Index: new(a.needed)}}
	}
}

func adviceOf(m *raftpb.Message) advice {
	if len(m.GetResponses()) == 0 {
		return advice{}
	}
	inner := m.GetResponses()[0]
	return advice{pace: throttle.Pace(inner.GetRejectHint()), needed: inner.GetIndex()}
}
