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

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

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

// Labels takes an address, and returns a label.
var Labels = workflow.NewQueue[string, string]("Labels")

// Parcel is the state of one parcel.
//
//quern:kind
type Parcel struct{ Seller, Address, Label, Problem string }

func (p *Parcel) Ship(t *grains.Turn, in Parcel) {
	p.Seller, p.Address = in.Seller, in.Address
	Labels.Add.Send(t, "main", workflow.Job[string]{Request: p.Address, Group: p.Seller, Reply: "Labeled"})
}

// Labeled receives the result of the job, exactly once.
//
//quern:internal
func (p *Parcel) Labeled(t *grains.Turn, done workflow.Done[string]) {
	if done.Fault != nil {
		p.Problem = done.Fault.Message
		return
	}
	p.Label = done.Reply
	Notices.Add.Send(t, "main", workflow.Job[Notice]{Request: Notice{p.Seller, p.Label}, Group: p.Seller})
}

func (p *Parcel) Show(*grains.View) Parcel { return *p }

func main() { serve.Main(NewParcelKind(), notices, Labels.Kind(workflow.Limits{}, nil)) }
