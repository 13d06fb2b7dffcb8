package declared

import (
	"encoding/json"
	"math/big"
	"net/netip"
	"time"

	"github.com/quern-io/quern/grains"
)

// Depot shows the JSON that a node reads and writes.
//
//quern:kind
type Depot struct{}

// Echo returns its request.
func (*Depot) Echo(_ *grains.View, p Parcel) Parcel { return p }

// Parcel has a field of each form that JSON gives to Go types.
type Parcel struct {
	Label
	*Customs

	Stage    Stage
	Earlier  Stage `json:",omitempty"`
	Speed    Speed
	Times    map[Stage]time.Time
	Weight   float32 `json:"weight-kg"`
	Cents    int64   `json:"cents,string"`
	Insured  *bool   `json:",string"`
	Photo    []byte
	Sent     time.Time `json:",omitzero"`
	Seen     struct{ time.Time }
	Transit  time.Duration
	Size     [3]uint8
	Stops    map[int]string
	Scanners []netip.Addr `json:",omitempty"`
	Serial   *big.Int
	Price    json.Number `json:",omitempty"`
	Extra    json.RawMessage
	Inside   []*Parcel
	Next     *Parcel `json:",omitempty"`
	Scratch  string  `json:"-"`
}

type (
	// Label is embedded in a Parcel.
	Label struct {
		To, Note string
		Code     int
	}
	// Customs is embedded beside a Label. Their fields Note hide each other, and the tag wins the name Code.
	Customs struct {
		Note   string
		Tariff string `json:"Code"`
	}
)

type (
	// Stage is an enumeration of strings.
	Stage string
	// Speed is an enumeration of numbers.
	Speed int
)

// The stages of a parcel.
const (
	Packed  Stage = "packed"
	Shipped Stage = "shipped"
)

// The speeds of a parcel.
const (
	Standard Speed = iota
	Express
)
