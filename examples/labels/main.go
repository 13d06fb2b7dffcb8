// Command labels runs a node with two queues. Workers in Python or TypeScript print the labels of parcels,
// and a Go function tells their sellers.
package main

import (
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
	"github.com/quern-io/quern/workflow"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

// Notice tells a seller about a label, at a URL that the seller has chosen.
type Notice struct{ URL, Label string }

// Notices tells sellers about their labels.
//
//quern:queue
type Notices struct{}

var notices = NewNoticesKind(workflow.Limits{
	Total: workflow.Limit{Starts: 100, Per: time.Second},
	Group: workflow.Limit{Running: 5},
})

// Notify is one attempt. It can run more than once, always with the same a.ID().
//
//quern:retries attempts=10
func (Notices) Notify(a *workflow.Attempt, n Notice) error {
	return post(a, n.URL, a.ID(), n.Label)
}

// Labels leaves its jobs to workers.
//
//quern:queue
type Labels func(address string) (label string)

// Parcel is the state of one parcel.
//
//quern:kind
type Parcel struct{ Seller, Webhook, Address, Label, Problem string }

func (p *Parcel) Ship(t *grains.Turn, in Parcel) {
	p.Seller, p.Address = in.Seller, in.Address
	p.Webhook = in.Webhook
	SendToLabels(t, "main").Add(workflow.Job[string]{Request: p.Address, Group: p.Seller, Reply: "Labeled"})
}

// Labeled receives the result of the job, exactly once.
func (p *Parcel) Labeled(t *grains.Turn, done workflow.Done[string]) {
	if done.Fault != nil {
		p.Problem = done.Fault.Message
		return
	}
	p.Label = done.Reply
	if p.Webhook == "" {
		return
	}
	SendToNotices(t, "main").Add(workflow.Job[Notice]{Request: Notice{p.Webhook, p.Label}, Group: p.Seller})
}

func (p *Parcel) Show(*grains.View) Parcel { return *p }

func main() {
	serve.Program{Kinds: []*grains.Kind{NewParcelKind(), notices, NewLabelsKind(workflow.Limits{})}}.Main()
}
