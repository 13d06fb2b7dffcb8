package sim_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/sim/racksv1"
)

// A rack is a shelf whose state is a protobuf message with a map and a repeated field. A rack also
// copies its bins to a table and its log to a feed.

var (
	rackBins   = grains.NewTable[int64, *racksv1.Bin]("racks.v1.Rack", "bins")
	rackCrates = grains.NewFeed[*racksv1.Crate]("racks.v1.Rack", "crates")

	stockRack = grains.Write[*racksv1.Crate, *racksv1.Crate]("racks.v1.Rack", "Stock")
	showRack  = grains.Read[*racksv1.Crate, *racksv1.Rack]("racks.v1.Rack", "Show")
)

// This value adapts the workload inPlaceWrites to the kind Rack.
var racks = furniture{
	name: "rack",
	stock: func(ctx context.Context, to handles.Invoker, key, id string, in stocking) error {
		_, err := once(stockRack, id).Call(ctx, to, key, &racksv1.Crate{Id: int64(in.ID), Ends: int64(in.Ends)})
		return err
	},
	show: func(ctx context.Context, to handles.Invoker, key string) (ids []int, wrong string, err error) {
		r, err := showRack.Call(ctx, to, key, new(racksv1.Crate))
		for _, c := range r.GetLog() {
			ids = append(ids, int(c.GetId()))
		}
		return ids, r.GetWrong(), err
	},
}

func rackKind() *grains.Kind {
	return grains.New("racks.v1.Rack",
		grains.OnWrite(stockRack, stockCrate),
		grains.OnRead(showRack, func(r *racksv1.Rack, v *grains.View, _ *racksv1.Crate) (*racksv1.Rack, error) {
			return &racksv1.Rack{Log: r.GetLog(), Wrong: cmp.Or(r.GetWrong(), rackContradiction(r), rackCopiesDiffer(r, v))}, nil
		}),
	).Keeps(rackBins, rackCrates)
}

func stockCrate(r *racksv1.Rack, t *grains.Turn, in *racksv1.Crate) (*racksv1.Crate, error) {
	r.Wrong = cmp.Or(r.GetWrong(), rackContradiction(r))
	at := in.GetId() % shelfBins
	if r.Bins == nil {
		r.Bins = make(map[int64]*racksv1.Bin)
	}
	if r.GetBins()[at] == nil {
		r.Bins[at] = new(racksv1.Bin)
	}
	if n := len(r.GetLog()); n > 0 {
		r.Log[n-1].Followed = true
	}
	b := r.GetBins()[at]
	r.Log, b.Ids = append(r.Log, in), append(b.Ids, in.GetId())
	rackBins.Put(t, at, b)
	rackCrates.Append(t, in)
	switch ending(in.GetEnds()) {
	case endsRefused:
		return nil, declined
	case endsInError:
		return nil, errors.New("the rack is stuck")
	case endsUnstorable:
		in.Label = "\xff"
	case endsWell:
	}
	return new(racksv1.Crate), nil
}

func rackContradiction(r *racksv1.Rack) string {
	bins := make(map[int64][]int64)
	for i, c := range r.GetLog() {
		at := c.GetId() % shelfBins
		if ending(c.GetEnds()) != endsWell || c.GetFollowed() != (i < len(r.GetLog())-1) || slices.Contains(bins[at], c.GetId()) {
			return fmt.Sprintf("entry %d of %d in the log is %v", i, len(r.GetLog()), c)
		}
		bins[at] = append(bins[at], c.GetId())
	}
	for at := range int64(shelfBins) {
		if b := r.GetBins()[at]; !slices.Equal(b.GetIds(), bins[at]) || (b == nil) != (bins[at] == nil) {
			return fmt.Sprintf("bin %d is %v, and the log says %v", at, b, bins[at])
		}
	}
	return ""
}

// rackCopiesDiffer compares the collections with the state. The feed holds copies of the crates,
// so setting a crate's field Followed in the state must not have changed the copy.
func rackCopiesDiffer(r *racksv1.Rack, v *grains.View) string {
	for at := range int64(shelfBins) {
		if b, found := rackBins.Get(v, at); found != (r.GetBins()[at] != nil) || found && !proto.Equal(b, r.GetBins()[at]) {
			return fmt.Sprintf("bin %d is %v in the table, and %v in the state", at, b, r.GetBins()[at])
		}
	}
	rest := r.GetLog()
	for e := range rackCrates.After(v, 0) {
		if len(rest) == 0 || e.Value.GetId() != rest[0].GetId() || e.Value.GetFollowed() {
			return fmt.Sprintf("entry %d of the feed is %v, and the log continues with %v", e.Seq, e.Value, rest)
		}
		rest = rest[1:]
	}
	if len(rest) > 0 {
		return fmt.Sprintf("the feed lacks %v", rest)
	}
	return ""
}
