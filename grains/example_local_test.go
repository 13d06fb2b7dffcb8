package grains_test

import (
	"context"
	"fmt"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// Printer is the state of a label printer. The grain's key is the printer's name.
type Printer struct{ Labels int }

var Print = grains.Write[string, int]("Printer", "Print") // returns the number of labels so far

var connection = grains.NewLocal(dialPrinter, (*printerConn).Close)

func (p *Printer) Print(t *grains.SlowTurn, label string) (int, error) {
	conn, err := connection.Of(t)
	if err != nil {
		return 0, err
	}
	if err := conn.Send(t, t.ID(), label); err != nil {
		connection.Discard(t) // the next call of Of dials again
		return 0, err
	}
	p.Labels++
	return p.Labels, nil
}

// printerConn stands in for a network connection.
type printerConn struct{ name string }

func dialPrinter(_ context.Context, key string) (*printerConn, error) {
	fmt.Println("connected to", key)
	return &printerConn{key}, nil
}

func (c *printerConn) Send(_ context.Context, _, label string) error {
	_, err := fmt.Println(c.name, "prints", label)
	return err
}

func (c *printerConn) Close() { fmt.Println("disconnected from", c.name) }

func ExampleNewLocal() {
	ctx := context.Background()
	printers := grains.New("Printer", grains.OnWrite(Print, (*Printer).Print))
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{printers}})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer node.Close(ctx)

	for _, label := range []string{"FRAGILE", "THIS SIDE UP"} {
		if _, err := Print.Call(ctx, node, "dock-3", label); err != nil {
			fmt.Println(err)
		}
	}
	// Output:
	// connected to dock-3
	// dock-3 prints FRAGILE
	// dock-3 prints THIS SIDE UP
	// disconnected from dock-3
}
