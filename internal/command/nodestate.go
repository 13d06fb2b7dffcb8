package command

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/text/duration"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	namedNode struct {
		remote
		Node string `arg:"" help:"The node's name."`
	}
	drainCommand struct {
		namedNode
		Wait optionalDuration `placeholder:"[D]" help:"Wait until the node may be stopped, and print the progress. Fail if its stop would take the cluster down. Give up after D, or after 1h if D is omitted."`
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
		verdict, err := a.awaitDrained(ctx, c, k.Node)
		if err != nil {
			return err
		}
		k.print(a, stopText(k.Node, verdict), struct {
			nodeState
			statusStop
		}{nodeState{k.Node, "draining"}, *stopOf(verdict)})
		return nil
	})
}

// awaitDrained waits until a node may be stopped, and returns that verdict. It fails if only an operator can remove the
// obstacle, unless the node still has shards, which a new node would take. It prints each change of the obstacle to stderr.
func (a *app) awaitDrained(ctx context.Context, c connection, name string) (*quernv1.StopVerdict, error) {
	again := time.NewTicker(drainPoll)
	defer again.Stop()
	for last, began := "", false; ; {
		s, err := judgedStatus(ctx, c)
		if err != nil {
			return nil, err
		}
		node := nodeNamed(s, name)
		verdict, remaining := node.GetStop(), node.GetShards()
		isDraining := node.GetState() == "draining"
		switch {
		case node == nil:
			return &quernv1.StopVerdict{Safe: true, Reason: "it has left the cluster"}, nil
		case verdict.GetSafe():
			return verdict, nil
		case remaining > 0 && node.GetState() == wire.StateUnreachable:
			return nil, fmt.Errorf("%s stopped responding before it had handed over %d shards; the other nodes will take them over", name, remaining)
		case began && node.GetState() == "ready":
			return nil, fmt.Errorf("the drain of %s has ended, because the node was restarted or uncordoned", name)
		case remaining == 0 && !verdict.GetTemporary() && (isDraining || node.GetState() == wire.StateUnreachable):
			return nil, errors.New(stopText(name, verdict))
		}
		began = began || isDraining
		progress := stopText(name, verdict)
		if remaining > 0 && verdict.GetTemporary() {
			progress = fmt.Sprintf("%s has %d shards left", name, remaining)
		}
		if began && progress != last {
			fmt.Fprintln(a.stderr, progress)
			last = progress
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// judgedStatus returns the cluster's status with the verdicts. It applies the rule itself, so that the release of
// the responding node does not matter.
func judgedStatus(ctx context.Context, c connection) (*quernv1.ClusterServiceStatusResponse, error) {
	s, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	wire.JudgeStops(s)
	return s, nil
}

// stopText does not begin with the name, by which scripts find the row of a node in the status.
func stopText(node string, v *quernv1.StopVerdict) string {
	if v.GetSafe() {
		return "you may stop " + node + ": " + v.GetReason()
	}
	return "do not stop " + node + ": " + v.GetReason()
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
