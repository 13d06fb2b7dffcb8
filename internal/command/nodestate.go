package command

import (
	"context"
	"fmt"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/text/duration"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	namedNode struct {
		remote
		Node string `arg:"" help:"The node's name."`
	}
	drainCommand struct {
		namedNode
		Wait optionalDuration `placeholder:"[D]" help:"Wait until the node has no shards, and print the progress. Give up after D, or after 1h if D is omitted."`
	}
	cordonCommand   struct{ namedNode }
	uncordonCommand struct{ namedNode }
	removeCommand   struct{ namedNode }
)

const (
	// defaultDrainWait is the timeout if --wait is given without a value. drainPoll is the
	// interval at which the command polls the cluster while waiting.
	defaultDrainWait = optionalDuration(time.Hour)
	drainPoll        = 200 * time.Millisecond
)

// optionalDuration is a flag that can be given with or without a duration.
type optionalDuration time.Duration

// Decode implements kong.MapperValue. Decode relies on the function arrange, which joins a flag
// and its value with "=".
func (p *optionalDuration) Decode(ctx *kong.DecodeContext) error {
	*p = defaultDrainWait
	if ctx.Scan.Peek().Type != kong.FlagValueToken {
		return nil
	}
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	d, err := duration.Parse(text)
	if err != nil || d <= 0 {
		return fmt.Errorf("invalid duration %q: must be positive, such as 5m", text)
	}
	*p = optionalDuration(d)
	return nil
}

// Run moves a node's shards to other nodes.
func (k *drainCommand) Run(ctx context.Context, a *app) error {
	if k.Wait == 0 {
		return k.setState(ctx, a, "draining", k.Node+" is draining, and accepts no shards until it restarts or you run quern cluster uncordon")
	}
	return k.within(ctx, a, time.Duration(k.Wait), client.Options{Unary: true}, func(ctx context.Context, c connection) error {
		if err := c.SetNodeState(ctx, k.Node, "draining"); err != nil {
			return err
		}
		if err := a.awaitDrained(ctx, c, k.Node); err != nil {
			return err
		}
		k.print(a, k.Node+" has no shards", nodeState{k.Node, "draining"})
		return nil
	})
}

// awaitDrained waits until a node has no shards. It prints the number of remaining shards to
// stderr whenever that number changes.
func (a *app) awaitDrained(ctx context.Context, c connection, name string) error {
	again := time.NewTicker(drainPoll)
	defer again.Stop()
	for last := uint32(0); ; {
		s, err := c.Status(ctx)
		if err != nil {
			return err
		}
		node := nodeNamed(s, name)
		remaining := node.GetShards()
		if remaining == 0 {
			return nil
		}
		if node.GetState() == "unreachable" {
			return fmt.Errorf("%s stopped responding before it had handed over %d shards; the other nodes will take them over", name, remaining)
		}
		if remaining != last {
			fmt.Fprintf(a.stderr, "%s has %d shards left\n", name, remaining)
			last = remaining
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// nodeNamed returns nil if the node has left the cluster.
func nodeNamed(s *quernv1.ClusterServiceStatusResponse, name string) *quernv1.ClusterNode {
	for _, n := range s.GetNodes() {
		if n.GetNode() == name {
			return n
		}
	}
	return nil
}

// Run stops the assignment of new shards to a node.
func (k *cordonCommand) Run(ctx context.Context, a *app) error {
	return k.setState(ctx, a, "cordoned", k.Node+" is cordoned, and accepts no new shards until you run quern cluster uncordon")
}

// Run lets a node accept shards again.
func (k *uncordonCommand) Run(ctx context.Context, a *app) error {
	return k.setState(ctx, a, "ready", k.Node+" accepts shards again")
}

// Run removes a node's replica.
func (k *removeCommand) Run(ctx context.Context, a *app) error {
	return k.setState(ctx, a, "removed", k.Node+" was removed; if it starts again, it joins as a new member")
}

func (k *namedNode) setState(ctx context.Context, a *app, state, done string) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		if err := c.SetNodeState(ctx, k.Node, state); err != nil {
			return err
		}
		k.print(a, done, nodeState{k.Node, state})
		return nil
	})
}

// nodeState is the --json output of the commands that change the state of a node.
type nodeState struct {
	Node  string `json:"node"`
	State string `json:"state"`
}
