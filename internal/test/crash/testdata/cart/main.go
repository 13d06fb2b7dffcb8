// Command cart runs a node with shopping carts that reserve items from stock. Each item is either
// in stock or in one cart, and messages move the item between the stock and the cart, so no item
// is lost or sold twice.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

const (
	reservedFor   = 15 * time.Minute
	remindedAfter = 24 * time.Hour

	SoldOut = failure.Refusal("SOLD_OUT")
	Empty   = failure.Refusal("EMPTY")
)

// Pieces is a quantity of one article.
type Pieces struct {
	Article string
	N       uint32
}

// Stock is the available quantity of an article. The grain's key is the article's name.
type Stock struct{ Pieces uint32 }

// Reservation is a request to reserve items for a customer's cart.
type Reservation struct {
	Customer string
	N        uint32
}

var (
	Put     = grains.Write[uint32, uint32]("Stock", "Put") // returns the new quantity
	Reserve = grains.Write[Reservation, uint32]("Stock", "Reserve")
	Left    = grains.Read[struct{}, uint32]("Stock", "Left")
)

func (s *Stock) Put(_ *grains.Turn, n uint32) (uint32, error) {
	s.Pieces += n
	return s.Pieces, nil
}

func (s *Stock) Reserve(t *grains.Turn, r Reservation) (uint32, error) {
	if s.Pieces < r.N {
		return 0, SoldOut.Refuse("only %d in stock", s.Pieces)
	}
	s.Pieces -= r.N
	Take.Send(t, r.Customer, Pieces{t.Key(), r.N})
	return s.Pieces, nil
}

func (s *Stock) Left(*grains.View, struct{}) (uint32, error) { return s.Pieces, nil }

// Cart holds the items that are reserved for a customer. The grain's key is the customer's name.
type Cart struct {
	Pieces  map[string]uint32 // quantity by article
	SoldOut []string          // articles that could not be reserved
}

var (
	Add    = grains.Write[Pieces, struct{}]("Cart", "Add")
	Buy    = grains.Write[struct{}, map[string]uint32]("Cart", "Buy") // returns the purchased items
	Look   = grains.Read[struct{}, Cart]("Cart", "Look")
	Take   = grains.Write[Pieces, struct{}]("Cart", "Take")
	Expire = grains.Write[struct{}, struct{}]("Cart", "Expire")
	Remind = grains.Write[map[string]uint32, struct{}]("Cart", "Remind")
)

// Add asks the stock to reserve items. The stock responds by sending Take.
func (c *Cart) Add(t *grains.Turn, p Pieces) (none struct{}, err error) {
	Reserve.Send(t, p.Article, Reservation{t.Key(), p.N})
	return none, nil
}

// refused runs if the stock refuses a Reserve message.
func (c *Cart) refused(_ *grains.Turn, r grains.Refused[Reservation]) error {
	c.SoldOut = append(c.SoldOut, r.To)
	return nil
}

func (c *Cart) Take(t *grains.Turn, p Pieces) (none struct{}, err error) {
	if c.Pieces == nil {
		c.Pieces = make(map[string]uint32)
	}
	c.Pieces[p.Article] += p.N
	// Each reminder replaces the previous one with the same name.
	Expire.Send(t, t.Key(), none, grains.After(reservedFor), grains.Named("expire"))
	Remind.Send(t, t.Key(), c.Pieces, grains.After(remindedAfter), grains.Named("remind"))
	return none, nil
}

// Expire returns all reserved items to stock.
func (c *Cart) Expire(t *grains.Turn, _ struct{}) (none struct{}, err error) {
	for article, n := range c.Pieces {
		Put.Send(t, article, n)
	}
	*c = Cart{}
	return none, nil
}

// Buy empties the cart and cancels its reminders. Items that are still on their way to the cart
// stay reserved for the next purchase.
func (c *Cart) Buy(t *grains.Turn, _ struct{}) (map[string]uint32, error) {
	if len(c.Pieces) == 0 {
		return nil, Empty
	}
	t.Delete()
	return c.Pieces, nil
}

func (c *Cart) Look(*grains.View, struct{}) (Cart, error) { return *c, nil }

// Mail emails a list of articles to a customer, at most once per id.
type Mail func(ctx context.Context, id, customer string, articles map[string]uint32) error

// remind is a slow handler because it waits for the mail server. If the handler or the node fails,
// the handler runs again with the same t.ID().
func (send Mail) remind(_ *Cart, t *grains.SlowTurn, articles map[string]uint32) (none struct{}, err error) {
	return none, send(t, t.ID(), t.Key(), articles)
}

func kinds(mail Mail) []*grains.Kind {
	return []*grains.Kind{
		grains.New("Stock",
			grains.OnWrite(Put, (*Stock).Put),
			grains.OnWrite(Reserve, (*Stock).Reserve).Internal(),
			grains.OnRead(Left, (*Stock).Left)),
		grains.New("Cart",
			grains.OnWrite(Add, (*Cart).Add),
			grains.OnWrite(Take, (*Cart).Take).Internal(),
			grains.OnRefusal(Reserve, (*Cart).refused),
			grains.OnWrite(Expire, (*Cart).Expire).Internal(),
			grains.OnWrite(Remind, mail.remind).Internal(),
			grains.OnWrite(Buy, (*Cart).Buy),
			grains.OnRead(Look, (*Cart).Look)),
	}
}

// printed stands in for a mail server.
func printed(_ context.Context, id, customer string, articles map[string]uint32) error {
	_, err := fmt.Fprintf(os.Stdout, "mail %s to %s: your cart had %v\n", id, customer, articles)
	return err
}

func main() { serve.Main(kinds(printed)...) }
