// Command labels runs a node with two queues. Workers in Python or TypeScript print the labels of parcels,
// and a Go function tells their sellers.
package main

import (
	"log/slog"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
	"github.com/quern-io/quern/workflow"
)

// Notice tells a seller about a label.
type Notice struct{ Seller, Label string }

var Notices = workflow.NewQueue[Notice, struct{}]("Notices")

var notices = Notices.Kind(workflow.Limits{
	Total:   workflow.Limit{Starts: 100, Per: time.Second},
	Group:   workflow.Limit{Running: 5},
	Retries: workflow.Retries{Attempts: 10},
}, notify)

// notify is one attempt. It can run more than once, always with the same a.ID().
func notify(a *workflow.Attempt, n Notice) (struct{}, error) {
	a.Log().Info("told a seller", slog.String("seller", n.Seller), slog.String("id", a.ID()))
	return struct{}{}, nil
}

// Parcel is the state of a grain.
type Parcel struct{ Seller, Address, Label, Problem string }

var (
	Labels = workflow.NewQueue[string, string]("Labels") // takes an address, returns a label

	Ship    = grains.Write[Parcel, struct{}]("Parcel", "Ship")
	Labeled = grains.Write[workflow.Done[string], struct{}]("Parcel", "Labeled")
	Show    = grains.Read[struct{}, Parcel]("Parcel", "Show")
)

func (p *Parcel) Ship(t *grains.Turn, in Parcel) (struct{}, error) {
	p.Seller, p.Address = in.Seller, in.Address
	Labels.Add.Send(t, "main", workflow.Job[string]{Request: p.Address, Group: p.Seller, Reply: "Labeled"})
	return struct{}{}, nil
}

// Labeled receives the result of the job, exactly once.
func (p *Parcel) Labeled(t *grains.Turn, done workflow.Done[string]) (struct{}, error) {
	if done.Fault != nil {
		p.Problem = done.Fault.Message
		return struct{}{}, nil
	}
	p.Label = done.Reply
	Notices.Add.Send(t, "main", workflow.Job[Notice]{Request: Notice{p.Seller, p.Label}, Group: p.Seller})
	return struct{}{}, nil
}

var parcels = grains.New("Parcel",
	grains.OnWrite(Ship, (*Parcel).Ship),
	grains.OnWrite(Labeled, (*Parcel).Labeled).Internal(),
	grains.OnRead(Show, func(p *Parcel, _ *grains.View, _ struct{}) (Parcel, error) { return *p, nil }))

func main() { serve.Main(parcels, notices, Labels.Kind(workflow.Limits{}, nil)) }
