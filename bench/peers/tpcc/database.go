package tpcc

import (
	"context"

	"github.com/quern-io/quern/failure"
)

// Database is a system under test. Its methods may be called concurrently.
type Database interface {
	Transactions

	// Load stores the initial rows of a warehouse.
	Load(ctx context.Context, rows *WarehouseRows) error
	// Dump returns the rows of a warehouse. No transaction may run meanwhile.
	Dump(ctx context.Context, w int) (*WarehouseRows, error)
}

// Transactions are the five transactions of clauses 2.4 to 2.8.
type Transactions interface {
	// NewOrder numbers and stores an order, and takes its items from the stock. The lines must be sorted by
	// item and supplier. If an item does not exist, NewOrder changes nothing and returns [UnknownItem].
	NewOrder(ctx context.Context, o Order) (Confirmation, error)
	// Payment books a payment with the customer, the district and the warehouse.
	Payment(ctx context.Context, p Payment) (Receipt, error)
	// OrderStatus returns a customer's latest order.
	OrderStatus(ctx context.Context, who Who) (Status, error)
	// Delivery delivers the oldest new order of each district. It returns their numbers, with 0 for a district that has none.
	Delivery(ctx context.Context, d Delivery) ([Districts]int, error)
	// StockLevel counts the items of a district's last 20 orders whose stock is below a threshold.
	StockLevel(ctx context.Context, w, d, threshold int) (int, error)
}

// UnknownItem is the refusal of an order for an item that does not exist.
const UnknownItem = failure.Refusal("UNKNOWN_ITEM")

// Who selects a customer by number. If that is 0, it selects the middle one, by first name, of those with a last name.
type Who struct {
	W, D, ID int
	Last     string
}

// Confirmation is the reply to a new order.
type Confirmation struct {
	Order                     int
	WarehouseTax, DistrictTax int64
	Last, Credit              string
	Discount                  int64
	Supplies                  []Supply // one for each line
}

// Supply describes the stock of an item after a line was taken from it.
type Supply struct {
	Quantity int
	Original bool
}

// Payment is the input of a payment. W and D are where the customer pays.
type Payment struct {
	Payer        Who
	W, D         int
	Date, Amount int64
	Data         string
}

// Receipt is the reply to a payment. It has the start of the customer's data only if the credit is bad.
type Receipt struct {
	WarehouseAddress, DistrictAddress string
	Customer                          Customer
}

// Status is the reply to a question about a customer's latest order.
type Status struct {
	First, Middle, Last string
	Balance             int64
	Order               Order
}

// Delivery is the input of a delivery.
type Delivery struct {
	W, Carrier int
	Date       int64
}
