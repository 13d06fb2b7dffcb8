package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const (
	tick   = 500 * time.Millisecond
	stride = block / 4 // meters in a tick
)

var (
	names    = []string{"Ada", "Bruno", "Chen", "Dara", "Emil", "Farah"}
	regulars = []string{"Bakery", "Bookshop", "Clinic", "Florist", "Hotel", "Library", "Museum", "Pharmacy"}
)

// simulate stands in for the couriers' phones and for the regular customers. Every node runs it. The nodes round
// the time to the same ticks, so only the first report and the first order of each tick count.
func simulate(ctx context.Context, node handles.Invoker) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if err := step(ctx, node, time.Now().Truncate(tick)); err != nil && ctx.Err() == nil {
			slog.Warn("the simulation has missed a step", "err", err)
		}
	}
}

// step lets each courier act once, and places an order if there are few.
func step(ctx context.Context, node handles.Invoker, now time.Time) error {
	d, err := FleetAt(node, city).Dashboard(ctx)
	if err != nil {
		return err
	}
	var phones sync.WaitGroup
	errs := make([]error, len(names))
	for i, name := range names {
		phones.Go(func() {
			if err := ride(ctx, node, d, name, now); !errors.Is(err, TooLate) {
				errs[i] = err
			}
		})
	}
	phones.Wait()
	if err := errors.Join(errs...); err != nil || len(d.Orders) >= len(names) {
		return err
	}
	ctx = grains.WithUser(ctx, regulars[rand.N(len(regulars))])
	if err := OrderAt(node, fmt.Sprint(now.UnixMilli())).Place(ctx, anyCorner()); !errors.Is(err, Exists) {
		return err
	}
	return nil
}

// ride makes a courier start work, take an order, approach its address, or deliver it.
func ride(ctx context.Context, node handles.Invoker, d Dashboard, name string, now time.Time) error {
	me := slices.IndexFunc(d.Couriers, func(c *Courier) bool { return c.Name == name })
	mine := slices.IndexFunc(d.Orders, func(o *Order) bool { return o.Courier == name })
	waiting := slices.IndexFunc(d.Orders, func(o *Order) bool { return o.Courier == "" })
	switch {
	case me < 0:
		return CourierAt(node, name).Report(ctx, Position{anyCorner(), now})
	case mine < 0 && waiting < 0:
		return nil
	case mine < 0:
		return OrderAt(node, d.Orders[waiting].ID).Take(ctx, name)
	}
	at, order := d.Couriers[me].Last.Point, d.Orders[mine]
	switch {
	case at == order.To:
		return OrderAt(node, order.ID).Deliver(ctx)
	case at.X != order.To.X && at.Y%block == 0:
		at.X += stride * cmp.Compare(order.To.X, at.X)
	default:
		at.Y += stride * cmp.Compare(order.To.Y, at.Y)
	}
	return CourierAt(node, name).Report(ctx, Position{at, now})
}

func anyCorner() Point {
	return Point{block * (1 + rand.N(width/block-1)), block * (1 + rand.N(height/block-1))}
}
