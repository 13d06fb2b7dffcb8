// Package ledger defines the kind in the recorded data that has indexes, tracked changes, purges and
// transactions. Its types use what the type check has to compare: an upgrade, a struct as a key and as
// an index value, a marshaler and a protobuf enum.
package ledger

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/typepb"

	"github.com/quern-io/quern/grains"
)

// Ledger is the state of a grain.
type Ledger struct {
	Owner  string
	Cents  int64
	Grade  Grade
	Opened time.Time
	// Receipts counts the messages that Add has sent to its own grain.
	Receipts int
}

// ledgerV1 is the first version of Ledger.
type ledgerV1 struct {
	Owner string
	Euros int64
}

// Grade is stored as a row of stars.
type Grade int

// MarshalText implements encoding.TextMarshaler.
func (g Grade) MarshalText() ([]byte, error) { return []byte(strings.Repeat("*", int(g))), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (g *Grade) UnmarshalText(text []byte) error {
	*g = Grade(len(text))
	return nil
}

// Standing is the value of the index ByStanding.
type Standing struct {
	Overdrawn bool
	Cents     int64
}

// Change is a request to add to a balance.
type Change struct {
	Cents int64
	Memo  string
}

// Contents is a grain's state together with its table of changes.
type Contents struct {
	Ledger
	Lines []string
}

// In the program that records the data, a change with one of these memos blocks its shard, after it has
// printed the memo.
const (
	// Stall blocks forever.
	Stall = "the shard stalls"
	// Await blocks until a change has the memo Jam.
	Await = "the shard waits"
	// Jam ends Await, and blocks forever.
	Jam = "the shard is jammed"
)

type (
	none = struct{}
	line struct {
		Memo  string
		Cents int64
	}
)

var (
	// Open sets the state, and returns the owner.
	Open = grains.Write[Ledger, string]("Ledger", "Open")
	// Add changes the balance, adds a line and sends a receipt. It returns the new balance.
	Add = grains.Write[Change, int64]("Ledger", "Add")
	// Close deletes the grain.
	Close = grains.Write[none, none]("Ledger", "Close")
	// Erase purges the grain.
	Erase = grains.Write[none, none]("Ledger", "Erase")
	// Get returns the contents.
	Get = grains.Read[none, Contents]("Ledger", "Get")
	// ByOwner and ByStanding are the indexes.
	ByOwner    = grains.NewIndex[Ledger, string]("Ledger", "byOwner")
	ByStanding = grains.NewIndex[Ledger, Standing]("Ledger", "byStanding")

	receipt = grains.Write[none, none]("Ledger", "Receipt")
	lines   = grains.NewTable[line, *typepb.Field]("Ledger", "lines")
)

// Kind returns the kind. If recording is true, some memos block their shards.
func Kind(recording bool) *grains.Kind {
	p := &program{recording: recording}
	p.jammed.Add(1)
	return grains.New("Ledger",
		grains.OnWrite(Open, (*Ledger).open),
		grains.OnWrite(Add, p.add),
		grains.OnWrite(Close, (*Ledger).close),
		grains.OnWrite(Erase, (*Ledger).erase),
		grains.OnWrite(receipt, (*Ledger).receipt),
		grains.OnRead(Get, (*Ledger).get),
		grains.OnIndex(ByOwner, func(l *Ledger) []string { return []string{l.Owner} }),
		grains.OnIndex(ByStanding, func(l *Ledger) []Standing { return []Standing{{l.Cents < 0, l.Cents}} }),
		grains.Upgrade(1, fromV1),
	).Keeps(lines).TrackChanges()
}

func fromV1(old *ledgerV1, l *Ledger) error {
	*l = Ledger{Owner: old.Owner, Cents: 100 * old.Euros}
	return nil
}

func (l *Ledger) open(_ *grains.Turn, in Ledger) (string, error) {
	*l = in
	return l.Owner, nil
}

func (*Ledger) close(t *grains.Turn, _ none) (none, error) {
	t.Delete()
	return none{}, nil
}

func (*Ledger) erase(t *grains.Turn, _ none) (none, error) {
	t.Purge()
	return none{}, nil
}

func (l *Ledger) receipt(*grains.Turn, none) (none, error) {
	l.Receipts++
	return none{}, nil
}

func (l *Ledger) get(t *grains.View, _ none) (Contents, error) {
	c := Contents{Ledger: *l}
	for key, field := range lines.All(t) {
		c.Lines = append(c.Lines, fmt.Sprint(key.Memo, " ", key.Cents, " ", field.GetKind()))
	}
	return c, nil
}

// program has the handler that behaves differently while the data is recorded.
type program struct {
	recording bool
	jammed    sync.WaitGroup
}

func (p *program) add(l *Ledger, t *grains.Turn, c Change) (int64, error) {
	if p.recording {
		p.block(c.Memo)
	}
	l.Cents += c.Cents
	lines.Put(t, line{c.Memo, c.Cents}, &typepb.Field{Kind: typepb.Field_TYPE_INT64})
	receipt.Send(t, t.Key(), none{})
	return l.Cents, nil
}

func (p *program) block(memo string) {
	if memo != Stall && memo != Await && memo != Jam {
		return
	}
	fmt.Fprintln(os.Stderr, memo)
	if memo == Await {
		p.jammed.Wait()
		return
	}
	if memo == Jam {
		p.jammed.Done()
	}
	select {}
}
