package command

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type clusterCommands struct {
	Status   statusCommand   `cmd:"" help:"List the nodes, the number of shards that each owns, the shards that are moving, and which nodes may be stopped."`
	Where    whereCommand    `cmd:"" help:"Print which node owns a key."`
	Drain    drainCommand    `cmd:"" help:"Move a node's shards and its vote to other nodes. The node accepts no shards until it restarts or is uncordoned."`
	Cordon   cordonCommand   `cmd:"" help:"Stop assigning new shards to a node, even after it restarts."`
	Uncordon uncordonCommand `cmd:"" help:"Let a cordoned or drained node accept shards again."`
	ReadOnly readOnlyCommand `cmd:"" name:"read-only" help:"Make all nodes refuse writes, as before a last backup, or accept them again."`
	Remove   removeCommand   `cmd:"" help:"Remove the replica of a node that is gone for good, and wait until its vote has moved."`
}

type statusCommand struct{ remote }

type statusResult struct {
	Cluster     string       `json:"cluster"`
	Store       string       `json:"store"`
	Durable     bool         `json:"durable"`
	Nodes       []statusNode `json:"nodes"`
	ShardsTotal uint32       `json:"shards_total"`
	ShardsOwned uint32       `json:"shards_owned"`
}

type statusNode struct {
	Node   string `json:"node"`
	Addr   string `json:"addr"`
	State  string `json:"state"`
	Shards uint32 `json:"shards"`
	// Kinds lists the user-defined kinds that the node serves.
	Kinds []string `json:"kinds,omitempty"`
	// Access identifies the version of the node's access file.
	Access   string `json:"access,omitempty"`
	Enforced bool   `json:"access_enforced,omitempty"`
	// ShardsPaused is the number of the node's shards in which message delivery is paused.
	ShardsPaused uint32 `json:"shards_paused,omitempty"`
	// ShardsReadOnly is the number of the node's shards that refuse writes.
	ShardsReadOnly uint32 `json:"shards_read_only,omitempty"`
	// Moves lists the shards that the node is handing over. Received summarizes the shards that
	// the node received in the last few minutes.
	Moves    []statusMove    `json:"moves,omitempty"`
	Received *statusReceived `json:"received,omitempty"`
	// Replica is the state of the node's replica, if the store is replicated.
	Replica string `json:"replica,omitempty"`
	// Leader is true if that replica is the Raft leader.
	Leader bool `json:"leader,omitempty"`
	// AccessUnknown is true if the node has an access file but did not respond.
	AccessUnknown bool `json:"access_unknown,omitempty"`
	// Voter is true if the store counts on the replica's vote, whatever the replica's state is.
	Voter bool   `json:"voter,omitempty"`
	Zone  string `json:"zone,omitempty"`
	// The verdict is nil for a single node.
	*statusStop
}

type statusStop struct {
	MayStop    bool   `json:"may_stop"`
	StopReason string `json:"stop_reason"`
}

func stopOf(v *quernv1.StopVerdict) *statusStop {
	if v == nil {
		return nil
	}
	return &statusStop{v.GetSafe(), v.GetReason()}
}

type statusMove struct {
	Shard uint32 `json:"shard"`
	To    string `json:"to,omitempty"`
	// Why is the reason for the move, either "drain" or "balance".
	Why string `json:"why"`
	// TakenBack counts how often the move was rolled back, and Setback is the reason for the
	// latest rollback.
	TakenBack uint32 `json:"taken_back,omitempty"`
	Setback   string `json:"setback,omitempty"`
}

// statusReceived reports how long calls had to wait for shards that moved, in seconds.
type statusReceived struct {
	Shards  uint32  `json:"shards"`
	Median  float64 `json:"pause_median"`
	Longest float64 `json:"pause_longest"`
}

// Run lists the nodes.
func (k *statusCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		s, err := judgedStatus(ctx, c)
		if err != nil {
			return err
		}
		if k.JSON {
			a.printJSON(statusOf(s))
			return nil
		}
		a.printStatus(statusOf(s))
		a.printMissingKinds(s.GetNodes())
		return nil
	})
}

func statusOf(s *quernv1.ClusterServiceStatusResponse) statusResult {
	r := statusResult{
		Cluster: s.GetCluster(), Store: s.GetStore(), Durable: s.GetDurable(), Nodes: []statusNode{},
		ShardsTotal: s.GetShardsTotal(), ShardsOwned: s.GetShardsOwned(),
	}
	for _, n := range s.GetNodes() {
		r.Nodes = append(r.Nodes, statusNode{
			n.GetNode(), n.GetAddr(), n.GetState(), n.GetShards(), n.GetKinds(), n.GetAccess(), n.GetAccessEnforced(), n.GetShardsPaused(),
			n.GetShardsReadOnly(), movesOf(n), receivedOf(n), n.GetReplica(), n.GetLeadsStore(), n.GetAccessUnknown(), n.GetVoter(), n.GetZone(),
			stopOf(n.GetStop()),
		})
	}
	return r
}

func movesOf(n *quernv1.ClusterNode) (moves []statusMove) {
	why := "balance"
	if n.GetState() == "draining" {
		why = "drain"
	}
	for _, m := range n.GetMoves() {
		moves = append(moves, statusMove{m.GetShard(), m.GetTo(), why, m.GetTakenBack(), m.GetWhy()})
	}
	return moves
}

func receivedOf(n *quernv1.ClusterNode) *statusReceived {
	if n.GetMovesReceived() == 0 {
		return nil
	}
	return &statusReceived{n.GetMovesReceived(), n.GetMovePauseMedian(), n.GetMovePauseLongest()}
}

func (a *app) printStatus(s statusResult) {
	if s.Cluster != "" {
		fmt.Fprintf(a.stdout, "cluster %s\n", s.Cluster)
	}
	durable := "durable"
	if !s.Durable {
		durable = "not durable: data is lost when the process exits"
	}
	fmt.Fprintf(a.stdout, "store   %s (%s)\nshards  %d of %d owned\n\n", s.Store, durable, s.ShardsOwned, s.ShardsTotal)
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	replicas := slices.ContainsFunc(s.Nodes, func(n statusNode) bool { return n.Replica != "" })
	zones := slices.ContainsFunc(s.Nodes, func(n statusNode) bool { return n.Zone != "" })
	title := "NODE\tADDR\tSTATE\tSHARDS"
	if zones {
		title += "\tZONE"
	}
	if replicas {
		title += "\tREPLICA"
	}
	fmt.Fprintln(t, title)
	for _, n := range s.Nodes {
		fmt.Fprintf(t, "%s\t%s\t%s\t%d", n.Node, n.Addr, n.State, n.Shards)
		if zones {
			fmt.Fprintf(t, "\t%s", cmp.Or(n.Zone, "-"))
		}
		if replicas {
			fmt.Fprintf(t, "\t%s", n.Replica)
		}
		if n.Leader {
			fmt.Fprint(t, " (leader)")
		} else if n.Voter && n.Replica != "votes" && n.Replica != "copy" { // a copy counts only while its vote moves
			fmt.Fprint(t, " (voter)")
		}
		fmt.Fprintln(t)
	}
	_ = t.Flush() // a.out has the error
	a.printStops(s.Nodes)
	a.printMoves(s.Nodes)
	var paused, readOnly uint32
	for _, n := range s.Nodes {
		paused += n.ShardsPaused
		readOnly += n.ShardsReadOnly
	}
	if readOnly > 0 {
		fmt.Fprintf(a.stdout, "\n%d of %d shards are read-only: run quern cluster read-only off to accept writes\n", readOnly, s.ShardsTotal)
	}
	if paused > 0 {
		fmt.Fprintf(a.stdout, "\ngrains are paused in %d of %d shards: run quern grain resume to deliver their messages\n", paused, s.ShardsTotal)
	}
	a.printAccess(s.Nodes)
}

// printStops prints the verdict on each node that is not down. Nodes with the same verdict share a line.
func (a *app) printStops(nodes []statusNode) {
	by, order := make(map[statusStop][]string), []statusStop(nil)
	for _, n := range nodes {
		if n.statusStop == nil || n.State == "unreachable" {
			continue
		}
		if by[*n.statusStop] == nil {
			order = append(order, *n.statusStop)
		}
		by[*n.statusStop] = append(by[*n.statusStop], n.Node)
	}
	if len(order) > 0 {
		fmt.Fprintln(a.stdout)
	}
	for _, v := range order {
		fmt.Fprintln(a.stdout, stopText(strings.Join(by[v], " or "), &quernv1.StopVerdict{Safe: v.MayStop, Reason: v.StopReason}))
	}
}

// printMoves prints which shards are moving and why, and how long recent moves delayed calls.
func (a *app) printMoves(nodes []statusNode) {
	for _, n := range nodes {
		to := make(map[string][]string)
		for _, m := range n.Moves {
			to[m.To] = append(to[m.To], strconv.Itoa(int(m.Shard)))
		}
		for _, receiver := range slices.Sorted(maps.Keys(to)) {
			fmt.Fprintf(a.stdout, "\nfrom %s to %s (%s): shards %s\n", n.Node, cmp.Or(receiver, "no node"), n.Moves[0].Why, strings.Join(to[receiver], " "))
		}
		for _, m := range n.Moves {
			if m.TakenBack > 0 {
				fmt.Fprintf(a.stdout, "shard %d is still served by its owner; its move was rolled back %d times: %s\n", m.Shard, m.TakenBack, m.Setback)
			}
		}
	}
	for _, n := range nodes {
		if r := n.Received; r != nil {
			fmt.Fprintf(a.stdout, "\n%s recently received %d shards; calls to those shards waited %.0f ms (median), %.0f ms (max)\n", n.Node, r.Shards, 1000*r.Median, 1000*r.Longest)
		}
	}
}

// printAccess prints which version of the access file each reachable node has. All nodes should
// have the same version.
func (a *app) printAccess(nodes []statusNode) {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n statusNode) bool { return n.State == "unreachable" || n.AccessUnknown })
	by, order := make(map[string][]string), []string(nil)
	for _, n := range nodes {
		what := "no access file"
		if n.Access != "" {
			what = "access file " + n.Access + ", not enforced"
			if n.Enforced {
				what = "access file " + n.Access + ", enforced"
			}
		}
		if by[what] == nil {
			order = append(order, what)
		}
		by[what] = append(by[what], n.Node)
	}
	switch {
	case len(order) == 1 && nodes[0].Access != "":
		fmt.Fprintf(a.stdout, "\n%s\n", order[0])
	case len(order) > 1:
		fmt.Fprintln(a.stdout, "\nthe nodes have different access files:")
		for _, what := range order {
			fmt.Fprintf(a.stdout, "%s: %s\n", strings.Join(by[what], ", "), what)
		}
	}
}

// printMissingKinds prints the kinds that some nodes do not serve. A grain of such a kind cannot
// be called while one of those nodes owns the grain's shard.
func (a *app) printMissingKinds(nodes []*quernv1.ClusterNode) {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *quernv1.ClusterNode) bool { return n.GetState() == "unreachable" })
	for _, kind := range kindsOf(nodes) {
		if len(kind.Nodes) < len(nodes) {
			fmt.Fprintf(a.stdout, "\n%s is served only by %s\n", kind.Kind, strings.Join(kind.Nodes, ", "))
		}
	}
}

type whereCommand struct {
	remote
	Key string `arg:"" type:"name" help:"The key."`
}

// Run prints the owner of a key.
func (k *whereCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		w, err := c.Where(ctx, k.Key)
		if err != nil {
			return err
		}
		plain := fmt.Sprintf("shard %d on %s at %s, epoch %d", w.GetShard(), w.GetNode(), w.GetAddr(), w.GetEpoch())
		k.print(a, plain, struct {
			Key   string `json:"key"`
			Shard uint32 `json:"shard"`
			Node  string `json:"node"`
			Addr  string `json:"addr"`
			Epoch uint64 `json:"epoch,string"`
		}{w.GetKey(), w.GetShard(), w.GetNode(), w.GetAddr(), w.GetEpoch()})
		return nil
	})
}
