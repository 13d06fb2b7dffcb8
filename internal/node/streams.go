package node

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// endStreamsTimeout limits the wait for another node, because a person who logs out is waiting.
const endStreamsTimeout = 3 * time.Second

// EndStreams implements quern.Node.EndStreams.
func (n *Node) EndStreams(ctx context.Context, user string) error {
	var info callinfo.Info
	info.SetUser(user)
	if invalid := info.Err(); invalid != nil {
		return invalid
	}
	if user == "" {
		return failure.New(failure.InvalidField, "cannot end the streams of a user whose name is empty")
	}

	// A client that hangs up must not keep the other nodes from hearing of its logout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endStreamsTimeout)
	defer cancel()
	command := &maintenance{Step: &quernv1.PeerServiceMaintainRequest_EndStreams{EndStreams: user}}
	answers := askOthers(n.member, func(to cluster.Member) error {
		_, err := n.member.router.Maintain(ctx, to.Name, to.Addr, command)
		if err != nil {
			return failure.Wrap(err, failure.Unreachable, "node %s has not confirmed the end of the user's streams: %v", to.Name, err)
		}
		return nil
	})
	here := n.handlers.EndStreams(user)
	return errors.Join(append(answers(), here)...)
}
