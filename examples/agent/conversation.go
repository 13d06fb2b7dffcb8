package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	maxQuestionBytes = 8 << 10
	maxAnswerBytes   = 64 << 10
	maxPromptBytes   = 32 << 10 // older messages are not sent to the model
	keptMessages     = 100
	keptEvents       = 10_000

	Busy        = failure.Refusal("BUSY")
	BadQuestion = failure.Refusal("BAD_QUESTION")
	TooLong     = failure.Refusal("TOO_LONG")
)

// Conversation is the state of one conversation. The grain's key is the conversation's name.
type Conversation struct{ Answering bool }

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
	Events  = grains.NewFeed[Event]("Conversation", "events").Public()
	History = grains.NewFeed[Message]("Conversation", "history")

	Ask    = grains.Write[string, struct{}]("Conversation", "Ask")
	Stop   = grains.Write[struct{}, struct{}]("Conversation", "Stop")
	Status = grains.Read[struct{}, Progress]("Conversation", "Status")
	Emit   = grains.Write[Event, struct{}]("Conversation", "Emit") // called by the task
)

// Answer is the task that asks the model. It takes the conversation so far, and returns the answer.
var Answer = grains.NewTask[[]Message, string]("Conversation", "Answer")

func conversations(m Model) *grains.Kind {
	return grains.New("Conversation",
		grains.OnWrite(Ask, (*Conversation).Ask),
		grains.OnWrite(Stop, (*Conversation).Stop),
		grains.OnRead(Status, (*Conversation).Status),
		grains.OnWrite(Emit, (*Conversation).Emit).Internal(),
		grains.OnTask(Answer, m.answer, (*Conversation).finish),
	).Keeps(Events, History)
}

// Ask records a question, and starts the task that answers it.
func (c *Conversation) Ask(t *grains.Turn, question string) (none struct{}, err error) {
	switch {
	case strings.TrimSpace(question) == "":
		return none, BadQuestion.Refuse("the question is empty")
	case len(question) > maxQuestionBytes:
		return none, BadQuestion.Refuse("the question is too long: %d bytes, limit %d", len(question), maxQuestionBytes)
	case c.Answering:
		return none, Busy.Refuse("the previous question is still being answered")
	}
	c.Answering = true
	Events.Append(t, Event{asked, question})
	Events.Trim(t, keptEvents)
	History.Append(t, Message{"user", question})
	History.Trim(t, keptMessages)
	Answer.Start(t, prompt(t), grains.Named("answer"), grains.Timeout(10*time.Minute), grains.Attempts(5))
	return none, nil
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

// answer is one attempt of the task. It streams the model's answer into the feed Events.
func (m Model) answer(t *grains.TaskTurn, messages []Message) (string, error) {
	emitted := 0
	emit := func(e Event) error {
		emitted++
		// Each attempt writes different text, so each needs its own idempotency keys.
		key := fmt.Sprintf("%s-%d-%d", t.ID(), t.Attempt(), emitted)
		_, err := Emit.IdempotencyKey(key).Call(t, t, t.Key(), e)
		return err
	}
	if err := emit(Event{Type: began}); err != nil {
		return "", err
	}
	var answer strings.Builder
	err := m.Stream(t, messages, func(text string) error {
		answer.WriteString(text)
		if answer.Len() > maxAnswerBytes {
			return TooLong.Refuse("the answer is longer than %d bytes", maxAnswerBytes)
		}
		return emit(Event{wrote, text})
	})
	return answer.String(), err
}

// Emit appends an event on behalf of the task. It need not check which attempt is calling, because
// Quern rejects the writes of an attempt that was canceled or replaced.
func (c *Conversation) Emit(t *grains.Turn, e Event) (none struct{}, err error) {
	Events.Append(t, e)
	return none, nil
}

// finish receives the result of the task, exactly once.
func (c *Conversation) finish(t *grains.Turn, r grains.Result[[]Message, string]) error {
	c.Answering = false
	if r.Err != nil {
		Events.Append(t, Event{failed, r.Err.Error()})
	} else {
		History.Append(t, Message{"assistant", r.Reply})
		Events.Append(t, Event{Type: answered})
	}
	return nil
}

// Stop cancels the task, which ends its request to the model. The method finish will not run.
func (c *Conversation) Stop(t *grains.Turn, _ struct{}) (none struct{}, err error) {
	if c.Answering {
		t.Cancel("answer")
		c.Answering = false
		Events.Append(t, Event{Type: stopped})
	}
	return none, nil
}

func (c *Conversation) Status(t *grains.View, _ struct{}) (Progress, error) {
	return Progress{c.Answering, Events.Last(t)}, nil
}
