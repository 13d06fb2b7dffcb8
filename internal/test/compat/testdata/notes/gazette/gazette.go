// Package gazette defines the kind in the recorded data that has collections, subscriptions, tasks and
// periodic reminders.
package gazette

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/grains"
)

// Gazette is the state of a grain. It lists the entries, task results and ticks that have arrived.
type Gazette struct{ Entries, Results, Ticks []string }

// Contents is a grain's state together with its collections.
type Contents struct {
	Gazette
	Prices, Issues []string
}

// Healthy and Broken are the keys of the subscribers. In the program that records the data, the
// handler of Broken fails.
const Healthy, Broken = "healthy", "broken"

// In the program that records the data, tasks with these requests do not reach their end.
const (
	Failing    = "failing"    // every attempt fails
	Running    = "running"    // the attempt never returns
	Unreceived = "unreceived" // the handler of the result fails
)

type (
	none    = struct{}
	edition struct {
		Year int64
		Name string
	}
)

var (
	// Found fills the table, and subscribes Healthy and Broken to the feed.
	Found = grains.Write[none, none]("Gazette", "Found")
	// Publish appends to the feed, and trims the feed to two entries.
	Publish = grains.Write[string, uint64]("Gazette", "Publish")
	// Order starts a task, whose name is the request.
	Order = grains.Write[string, none]("Gazette", "Order")
	// Schedule sets a periodic reminder that is due at once, and another that is not due for years.
	Schedule = grains.Write[none, none]("Gazette", "Schedule")
	// Get returns the contents.
	Get = grains.Read[none, Contents]("Gazette", "Get")
	// Issues is the feed.
	Issues = grains.NewFeed[string]("Gazette", "issues").Public()

	prices   = grains.NewTable[edition, int]("Gazette", "prices")
	deliver  = grains.Write[grains.Entry[string], none]("Gazette", "Deliver")
	tick     = grains.Write[string, none]("Gazette", "Tick")
	printing = grains.NewTask[string, string]("Gazette", "Print")
)

var errRecording = errors.New("this handler fails while the data is recorded")

// Kind returns the kind. If recording is true, its handlers leave entries and tasks pending.
func Kind(recording bool) *grains.Kind {
	p := program{recording}
	return grains.New("Gazette",
		grains.OnWrite(Found, (*Gazette).found),
		grains.OnWrite(Publish, (*Gazette).publish),
		grains.OnWrite(Order, (*Gazette).order),
		grains.OnWrite(Schedule, (*Gazette).schedule),
		grains.OnRead(Get, (*Gazette).get),
		grains.OnWrite(tick, (*Gazette).tick),
		grains.OnWrite(deliver, p.deliver),
		grains.OnTask(printing, p.print, p.printed),
	).Keeps(prices, Issues)
}

func (*Gazette) found(t *grains.Turn, _ none) (none, error) {
	prices.Put(t, edition{1, "cleared"}, 1)
	prices.Clear(t)
	prices.Put(t, edition{2, "deleted"}, 2)
	prices.Delete(t, edition{2, "deleted"})
	prices.Put(t, edition{2030, "née"}, 3)
	prices.Put(t, edition{-44, "ides"}, 4)
	Issues.Subscribe(t, deliver, Healthy)
	Issues.Subscribe(t, deliver, Broken)
	return none{}, nil
}

func (*Gazette) publish(t *grains.Turn, text string) (uint64, error) {
	seq := Issues.Append(t, text)
	Issues.Trim(t, 2)
	return seq, nil
}

func (*Gazette) order(t *grains.Turn, name string) (none, error) {
	printing.Start(t, name, grains.Named(name), grains.Timeout(time.Hour))
	return none{}, nil
}

func (*Gazette) schedule(t *grains.Turn, _ none) (none, error) {
	const year = 365 * 24 * time.Hour
	tick.Send(t, t.Key(), "every", grains.Named("every"), grains.Every(year), grains.After(0))
	tick.Send(t, t.Key(), "cron", grains.Named("cron"), grains.Cron("30 2 L * *", time.UTC), grains.After(2*year))
	return none{}, nil
}

func (g *Gazette) tick(_ *grains.Turn, name string) (none, error) {
	g.Ticks = append(g.Ticks, name)
	return none{}, nil
}

func (g *Gazette) get(t *grains.View, _ none) (Contents, error) {
	c := Contents{Gazette: *g}
	for key, price := range prices.All(t) {
		c.Prices = append(c.Prices, fmt.Sprint(key, price))
	}
	for entry := range Issues.After(t, 0) {
		c.Issues = append(c.Issues, fmt.Sprint(entry.Seq, entry.Value))
	}
	return c, nil
}

// program has the handlers that behave differently while the data is recorded.
type program struct{ recording bool }

func (p program) deliver(g *Gazette, t *grains.Turn, entry grains.Entry[string]) (none, error) {
	if p.recording && t.Key() == Broken {
		return none{}, errRecording
	}
	g.Entries = append(g.Entries, entry.Value)
	return none{}, nil
}

func (p program) print(t *grains.TaskTurn, name string) (string, error) {
	switch {
	case !p.recording:
		return name + " later", nil
	case name == Failing:
		return "", errRecording
	case name == Running:
		<-t.Done()
		return "", t.Err()
	}
	return name + " at once", nil
}

func (p program) printed(g *Gazette, _ *grains.Turn, r grains.Result[string, string]) error {
	if p.recording && r.Request == Unreceived {
		return errRecording
	}
	g.Results = append(g.Results, r.Reply)
	slices.Sort(g.Results) // tasks end in any order
	return r.Err
}
