package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	maxQuestionBytes = 8 << 10
	maxPromptBytes   = 32 << 10 // older messages are not sent to the model
	keptMessages     = 100
	keptEvents       = 10_000

	Busy        = failure.Refusal("BUSY")
	BadQuestion = failure.Refusal("BAD_QUESTION")
	Superseded  = failure.Refusal("SUPERSEDED")
)

// Conversation is the state of one conversation. The grain's key is the conversation's name.
//
//quern:kind
type Conversation struct {
	Answering bool
	Latest    Writer // names the latest question, and the latest attempt that has written to its answer
}

// Writer identifies an attempt of a step. Later attempts have higher numbers.
type Writer struct{ Question, Waits, Attempt int }

// Piece is an event that an attempt adds to an answer.
type Piece struct {
	From  Writer
	Event Event
}

// Result is the whole answer to a question, or else the problem.
type Result struct {
	Number        int
	Text, Problem string
}

// Event tells followers how the conversation has changed.
type Event struct {
	Type string
	Text string `json:",omitempty"`
}

// These are the types of events. Each question is followed by any number of attempts, and then by
// exactly one of the last three events.
const (
	asked    = "asked"    // Text is the question.
	began    = "began"    // An attempt begins. It replaces the partial answer of any earlier attempt.
	wrote    = "wrote"    // Text continues the answer.
	resumed  = "resumed"  // The answer so far is final, and continues after a wait.
	answered = "answered" // The answer is complete.
	stopped  = "stopped"  // The user has canceled the answer.
	failed   = "failed"   // Text says why there is no answer.
)

// Progress holds the number of the newest event, and says whether an answer is being written.
type Progress struct {
	Answering bool
	LastEvent uint64
}

var (
	Events  = grains.NewFeed[Event](ConversationKind, "events").Public()
	History = grains.NewFeed[Message](ConversationKind, "history")
)

// Ask records a question, and starts the run that answers it.
func (c *Conversation) Ask(t *grains.Turn, question string) error {
	switch {
	case strings.TrimSpace(question) == "":
		return BadQuestion.Refuse("the question is empty")
	case len(question) > maxQuestionBytes:
		return BadQuestion.Refuse("the question is too long: %d bytes, limit %d", len(question), maxQuestionBytes)
	case c.Answering:
		return Busy.Refuse("the previous question is still being answered")
	}
	c.Answering = true
	c.Latest = Writer{Question: c.Latest.Question + 1}
	Events.Append(t, Event{asked, question})
	Events.Trim(t, keptEvents)
	History.Append(t, Message{"user", question})
	History.Trim(t, keptMessages)
	SendToAnswer(t, c.runKey(t)).Start(Question{Conversation: t.Key(), Number: c.Latest.Question, Messages: prompt(t)})
	return nil
}

// runKey returns the key of the run that answers the latest question.
func (c *Conversation) runKey(t *grains.Turn) string {
	return fmt.Sprint(t.Key(), "#", c.Latest.Question)
}

// prompt returns the newest messages that fit into maxPromptBytes, oldest first.
func prompt(t *grains.Turn) (messages []Message) {
	size := 0
	for entry := range History.Backward(t) {
		size += len(entry.Value.Content)
		if size > maxPromptBytes {
			break
		}
		messages = append(messages, entry.Value)
	}
	slices.Reverse(messages)
	return messages
}

// Emit appends an event on behalf of an attempt. Attempts can overlap after a shard has moved, so it
// refuses an attempt that was canceled or replaced.
//
//quern:internal
func (c *Conversation) Emit(t *grains.Turn, p Piece) error {
	age := cmp.Or(c.Latest.Question-p.From.Question, c.Latest.Waits-p.From.Waits, c.Latest.Attempt-p.From.Attempt)
	if !c.Answering || age > 0 {
		return Superseded
	}
	if p.From.Waits > c.Latest.Waits {
		Events.Append(t, Event{Type: resumed})
	}
	c.Latest = p.From
	Events.Append(t, p.Event)
	return nil
}

// Finish receives the result of a run, exactly once.
//
//quern:internal
func (c *Conversation) Finish(t *grains.Turn, r Result) {
	if !c.Answering || r.Number != c.Latest.Question { // the user has stopped that answer
		return
	}
	c.Answering = false
	if r.Problem != "" {
		Events.Append(t, Event{failed, r.Problem})
	} else {
		History.Append(t, Message{"assistant", r.Text})
		Events.Append(t, Event{Type: answered})
	}
}

// Stop cancels the run, which ends its request to the model or its wait.
func (c *Conversation) Stop(t *grains.Turn) {
	if c.Answering {
		SendToAnswer(t, c.runKey(t)).Cancel("stopped by the user")
		c.Answering = false
		Events.Append(t, Event{Type: stopped})
	}
}

func (c *Conversation) Status(t *grains.View) Progress {
	return Progress{c.Answering, Events.Last(t)}
}
