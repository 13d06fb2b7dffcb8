package main

import (
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	budget           = 2000 // the tokens that the model may write in one conversation
	maxQuestionBytes = 2000
	shownMessages    = 50

	// work names the task or the reminder for which the conversation is waiting. There is at most one.
	work = "work"

	Busy        = failure.Refusal("BUSY")
	BadQuestion = failure.Refusal("BAD_QUESTION")
	NoTokens    = failure.Refusal("NO_TOKENS")
)

// Conversation is a chat with a language model, and the loop of its agent. The key is its user.
//
//quern:kind
type Conversation struct {
	Phase    Phase
	Settled  uint64    // the last entry of Pieces that has been paid for
	Spent    int       // the tokens of the entries up to Settled
	Proposal *Proposal // is set in the phase asking
}

// Phase says what the conversation is waiting for.
type Phase string

const (
	idle     Phase = ""         // a question
	thinking Phase = "thinking" // the task Think
	asking   Phase = "asking"   // an approval
	sending  Phase = "sending"  // the task Send
)

// Message is a finished part of the conversation.
type Message struct {
	Role string // "user", "assistant", "tool" for what has become of an email, or "note" for why a reply has ended
	Text string
	Mail *Mail `json:",omitempty"` // the email that the assistant has proposed
}

// History has the messages.
var History = grains.NewFeed[Message](ConversationKind, "history")

// Ask adds a question, and starts the reply.
func (c *Conversation) Ask(t *grains.Turn, question string) error {
	switch {
	case strings.TrimSpace(question) == "":
		return BadQuestion.Refuse("the message is empty")
	case len(question) > maxQuestionBytes:
		return BadQuestion.Refuse("the message is too long: %d bytes, limit %d", len(question), maxQuestionBytes)
	case c.Phase != idle:
		return Busy.Refuse("the assistant is still busy with the previous message")
	case c.Spent >= budget:
		return NoTokens.Refuse("the budget of %d tokens is used up", budget)
	}
	c.think(t, Message{Role: "user", Text: question})
	return nil
}

// Stop ends whatever the agent is doing.
func (c *Conversation) Stop(t *grains.Turn) {
	t.Cancel(work) // a task then ends in its Done method, like any other
	if c.Phase == asking {
		c.rest(t, Message{Role: "tool", Text: "Stopped. The email was not sent."})
	}
}

// think adds a message, and lets the model reply to it.
func (c *Conversation) think(t *grains.Turn, m Message) {
	History.Append(t, m)
	c.Phase, c.Proposal = thinking, nil
	ConversationTasks.Think.Start(t, struct{}{}, grains.Named(work))
}

// rest adds a message, and waits for the next question.
func (c *Conversation) rest(t *grains.Turn, m Message) {
	History.Append(t, m)
	c.Phase, c.Proposal = idle, nil
}

// Screen is what the page shows, except for the pieces after Settled, which it follows.
type Screen struct {
	Conversation

	Budget   int
	Messages []grains.Entry[Message] // the latest ones, oldest first
}

// Look returns the screen. A piece changes neither the state nor History, so it does not wake a watcher.
func (c *Conversation) Look(v *grains.View) Screen {
	last := History.Last(v)
	return Screen{*c, budget, slices.Collect(History.After(v, last-min(last, shownMessages)))}
}
