package main

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	approvalTime = 10 * time.Minute

	NotAsking = failure.Refusal("NOT_ASKING")
)

// Mailer is the agent's tool. It takes no idempotency key, and returns a refusal if it has sent nothing.
type Mailer func(ctx context.Context, m Mail) error

// Mail is an email that the model has written.
type Mail struct{ To, Subject, Body string }

// Proposal is an email that waits for the user's approval. Seq is its entry in History.
type Proposal struct {
	Seq  uint64
	Mail Mail
}

// Decision names its proposal, so that a tab that is out of date cannot approve an email that it has not shown.
type Decision struct {
	Seq      uint64
	Approved bool
}

// propose asks the user. Nothing runs until the decision, or until the reminder.
func (c *Conversation) propose(t *grains.Turn, reply Message) {
	seq := History.Append(t, reply)
	c.Phase, c.Proposal = asking, &Proposal{seq, *reply.Mail}
	SendToConversation(t, t.Key()).Lapse(grains.After(approvalTime), grains.Named(work))
}

// Decide approves or declines the proposal. Either way, a task takes the reminder's name, which cancels it.
func (c *Conversation) Decide(t *grains.Turn, d Decision) error {
	switch {
	case c.Phase != asking || c.Proposal.Seq != d.Seq:
		return NotAsking.Refuse("this email is no longer waiting for a decision")
	case d.Approved:
		ConversationTasks.Send.Start(t, c.Proposal.Mail, grains.Named(work))
		c.Phase, c.Proposal = sending, nil
	default:
		c.think(t, Message{Role: "tool", Text: "Declined. The email was not sent."})
	}
	return nil
}

// Lapse ends a proposal that nobody has decided.
//
//quern:internal
func (c *Conversation) Lapse(t *grains.Turn) {
	c.rest(t, Message{Role: "tool", Text: "Nobody decided in time. The email was not sent."})
}

// Send uses the tool. Not even a crash makes it run again.
//
//quern:with AtMostOnce()
//quern:with ReportsCancellation()
func (*Conversation) Send(mailer Mailer, t *grains.TaskTurn, m Mail) error { return mailer(t, m) }

// SendDone gives the tool's result to the model. If the outcome is unknown, the user takes over.
func (c *Conversation) SendDone(t *grains.Turn, r grains.Result[Mail, struct{}]) {
	switch {
	case r.Err == nil:
		c.think(t, Message{Role: "tool", Text: "The email was sent."})
	case errors.Is(r.Err, failure.Refused):
		c.think(t, Message{Role: "tool", Text: "The mail server refused the email."})
	default:
		t.Log().Warn("an email may have been sent", "err", r.Err)
		c.rest(t, Message{Role: "tool", Text: "The email may have been sent. Check before you send it again."})
	}
}
