package declared

import (
	"errors"
	"time"

	url "github.com/quern-io/quern/failure" // another file has another package with this name
	g "github.com/quern-io/quern/grains"
)

// ledger counts payments. The type is not exported, so its generated names are not either.
//
//quern:kind
//quern:name books.Ledger
type ledger struct {
	Cents int64
	Since time.Time
}

type turn = g.Turn

// iter has the name of a package that generated code imports.
const iter = url.Refusal("TOO_LARGE")

// Count is exported, but only grains can use it.
//
//quern:internal
//quern:refuses iter
func (l *ledger) Count(_ *turn, cents int64) error {
	if cents > 1000 {
		return iter
	}
	l.Cents += cents
	return nil
}

func (l *ledger) Total(*g.View) (int64, error) { return l.Cents, nil }

func (*ledger) Echo(_ *g.View, key []url.Refusal) []url.Refusal { return key }

func (l *ledger) Lost(_ *turn, _ g.Refused[g.EncodedCall]) { l.Cents = 0 }

type ledgerV1 struct{ Euros int64 }

//quern:upgrade 1 keeps-indexes
func (l *ledger) fromV1(old *ledgerV1) error {
	if old.Euros < 0 {
		return errors.New("the sum is negative")
	}
	l.Cents = 100 * old.Euros
	return nil
}
