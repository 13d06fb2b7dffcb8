package ledger

import (
	"fmt"
	"strconv"

	"github.com/quern-io/quern/grains"
)

const (
	// BasinCount is the number of basins, whose keys come from BasinKey.
	BasinCount = 96
	// pipes is the number of basins into which each basin flows, and from which it is filled.
	pipes = 6
	// splashEvery is the number of drops that a basin passes on for each splash.
	splashEvery = 16
)

// Basin is the state of a grain that passes each drop on at once, so that all drops are always in flight. The drops
// in each pipe are numbered from 1. A basin also sends numbered splashes to its own puddle.
type Basin struct {
	// A closed basin keeps the drops that arrive, and counts them in Kept.
	Closed bool
	Kept   int
	// In and Out count the drops of each pipe, and Passed is the sum of Out.
	In, Out  [pipes]int
	Passed   int
	Splashes int
	// Wrong describes the first drop that arrived out of sequence.
	Wrong string
}

// Puddle is the state of a grain that may be purged while it receives splashes.
type Puddle struct {
	// First and Last are the numbers of the first and the latest splash since the last purge, or 0.
	First, Last int
	// Wrong describes the first splash that arrived out of sequence.
	Wrong string
}

type drop struct{ Pipe, Number int }

var (
	// Pour puts new drops into a basin.
	Pour = grains.Write[int, struct{}]("Basin", "Pour")
	// CloseBasin makes a basin keep its drops.
	CloseBasin = grains.Write[struct{}, struct{}]("Basin", "Close")
	// ReadBasin returns the state of a basin.
	ReadBasin = grains.Read[struct{}, Basin]("Basin", "Read")
	// ReadPuddle returns the state of a puddle.
	ReadPuddle = grains.Read[struct{}, Puddle]("Puddle", "Read")

	flow   = grains.Write[drop, struct{}]("Basin", "Flow")
	splash = grains.Write[int, struct{}]("Puddle", "Splash")
)

// Basins is the kind of basins.
var Basins = grains.New("Basin",
	grains.OnWrite(Pour, (*Basin).pour),
	grains.OnWrite(CloseBasin, (*Basin).close),
	grains.OnWrite(flow, (*Basin).flow),
	grains.OnRead(ReadBasin, func(b *Basin, _ *grains.View, _ struct{}) (Basin, error) { return *b, nil }),
)

// Puddles is the kind of puddles.
var Puddles = grains.New("Puddle",
	grains.OnWrite(splash, (*Puddle).splash),
	grains.OnRead(ReadPuddle, func(p *Puddle, _ *grains.View, _ struct{}) (Puddle, error) { return *p, nil }),
)

// BasinKey returns the key of a basin.
func BasinKey(n int) string { return strconv.Itoa(n % BasinCount) }

// PuddleKey returns the key of the puddle of a basin.
func PuddleKey(n int) string { return "puddle-" + BasinKey(n) }

func (b *Basin) pour(t *grains.Turn, drops int) (struct{}, error) {
	for range drops {
		if err := b.pass(t); err != nil {
			return struct{}{}, err
		}
	}
	return struct{}{}, nil
}

func (b *Basin) close(*grains.Turn, struct{}) (struct{}, error) {
	b.Closed = true
	return struct{}{}, nil
}

func (b *Basin) flow(t *grains.Turn, d drop) (struct{}, error) {
	b.In[d.Pipe]++
	if due := b.In[d.Pipe]; d.Number != due && b.Wrong == "" {
		b.Wrong = fmt.Sprintf("basin %s got drop %d from %s when %d was due", t.Key(), d.Number, t.Caller().Key, due)
	}
	if b.Closed {
		b.Kept++
		return struct{}{}, nil
	}
	return struct{}{}, b.pass(t)
}

// pass sends a drop into the next pipe.
func (b *Basin) pass(t *grains.Turn) error {
	self, err := strconv.Atoi(t.Key())
	if err != nil {
		return err
	}
	pipe := b.Passed % pipes
	b.Passed++
	b.Out[pipe]++
	flow.Send(t, BasinKey(self+1+pipe), drop{Pipe: pipe, Number: b.Out[pipe]})
	if b.Passed%splashEvery == 0 {
		b.Splashes++
		splash.Send(t, PuddleKey(self), b.Splashes)
	}
	return nil
}

func (p *Puddle) splash(t *grains.Turn, number int) (struct{}, error) {
	if p.First == 0 {
		p.First = number
	} else if number != p.Last+1 && p.Wrong == "" {
		p.Wrong = fmt.Sprintf("%s got splash %d after %d", t.Key(), number, p.Last)
	}
	p.Last = number
	return struct{}{}, nil
}
