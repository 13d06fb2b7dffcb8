package tpcc

// This file has the rows of clause 1.3. W and D are the numbers of a warehouse and of one of its districts, and all
// numbers start at 1. Money is in cents, rates are in 1/10,000, and dates are in Unix milliseconds. Zero stands for null.
// The fields are in the order of the columns in schema.sql.

// Districts is the number of districts of a warehouse. Each has one terminal.
const Districts = 10

// Warehouse is a row of WAREHOUSE, and the state of a grain.
//
//quern:kind
type Warehouse struct {
	W             int
	Name, Address string
	Tax           int64
	YTD           int64 // the payments of the year to date
}

// District is a row of DISTRICT, and the state of a grain that also has the district's customers and orders.
//
//quern:kind
type District struct {
	W, D          int
	Name, Address string
	Tax, YTD      int64
	NextOrder     int
}

// Customer is a row of CUSTOMER.
type Customer struct {
	W, D, ID             int
	First, Middle, Last  string
	Address, Phone       string
	Since                int64
	Credit               string // goodCredit or badCredit
	Limit, Discount      int64
	Balance, YTD         int64
	Payments, Deliveries int
	Data                 string
}

const (
	goodCredit = "GC"
	badCredit  = "BC"
)

// History is a row of HISTORY, which records a payment. W and D are where the customer has paid.
type History struct {
	CustomerW, CustomerD, Customer int
	W, D                           int
	Date, Amount                   int64
	Data                           string
}

// Order is a row of ORDER, with its rows of ORDER-LINE.
type Order struct {
	W, D, ID  int
	Customer  int
	Entered   int64
	Carrier   int
	LineCount int
	AllLocal  bool
	Lines     []Line
}

// Line is a row of ORDER-LINE.
type Line struct {
	Item      int
	Supplier  int // a warehouse
	Quantity  int
	Amount    int64
	Delivered int64
	Dist      string // a copy of the district's part of Stock.Dist
}

// Stock is a row of STOCK.
type Stock struct {
	W, Item              int
	Quantity             int
	YTD                  int // the quantity that has been ordered
	Orders, RemoteOrders int
	Dist                 string // distLength characters for each district
	Data                 string // contains the word original if the item is of a brand
}

const (
	distLength = 24
	original   = "ORIGINAL"
)

// WarehouseRows has all rows of a warehouse, in the order of their numbers.
type WarehouseRows struct {
	Warehouse Warehouse
	Stock     []Stock
	Districts [Districts]DistrictRows
}

// DistrictRows has rows of a district, in the order of their numbers.
type DistrictRows struct {
	District  District
	Customers []Customer
	History   []History // of those customers, in any order
	Orders    []Order
	NewOrders []int // the table NEW-ORDER: the orders that await their delivery
}
