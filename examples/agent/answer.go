package main

import (
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

const (
	maxAnswerBytes = 16 << 10
	maxWaits       = 5

	TooLong = failure.Refusal("TOO_LONG")

	// instructions describes the model's only tool, and waitTool finds its use.
	instructions = "To wait before you continue, end your reply with a duration in brackets, such as [wait 10m]."
	timeIsUp     = "The time is up."
)

var waitTool = regexp.MustCompile(`\[wait (\w+)\]\s*$`)

// Question is the request of a run, and of each of its steps.
type Question struct {
	Conversation string
	Number       int // counts the questions of the conversation
	Waits        int // counts the waits of this answer
	Messages     []Message
}

func kinds(m Model) []*grains.Kind {
	return []*grains.Kind{NewConversationKind(), NewAnswerKind(m, workflow.Keep(time.Hour))}
}

// Answer answers one question.
//
//quern:workflow
type Answer struct{}

// Run is the agent's loop. It asks the model, and uses the tool, until the model has finished.
func (Answer) Run(w *workflow.Run, q Question) error {
	result := Result{Number: q.Number}
	for ; ; q.Waits++ {
		turn := w.Scope(q.Waits)
		text, err := AnswerStep(turn).Think(q)
		if err != nil {
			result.Problem = err.Error()
			break
		}
		result.Text += text
		d, wanted := wantedWait(text)
		if !wanted || q.Waits == maxWaits {
			break
		}
		if err := turn.Sleep("wait", d); err != nil {
			return err
		}
		q.Messages = append(q.Messages, Message{"assistant", text}, Message{"user", timeIsUp})
	}
	return ConversationFrom(w, q.Conversation).Finish(result)
}

func wantedWait(text string) (d time.Duration, wanted bool) {
	match := waitTool.FindStringSubmatch(text)
	if match == nil {
		return 0, false
	}
	d, err := time.ParseDuration(match[1])
	return d, err == nil
}

// Think asks the model, and streams its reply into the feed Events. A cancellation ends its request.
//
//quern:retries attempts=5 timeout=10m
//quern:with Interruptible()
func (Answer) Think(m Model, a *workflow.Attempt, q Question) (string, error) {
	emit := func(e Event) error {
		// Each attempt writes different text, so none may get a replay of an earlier one's writes.
		return ConversationAt(a.Afresh(), q.Conversation).Emit(a, Piece{Writer{q.Number, q.Waits, a.Attempt()}, e})
	}
	if err := emit(Event{Type: began}); err != nil {
		return "", err
	}
	var reply strings.Builder
	err := m.Stream(a, append([]Message{{"system", instructions}}, q.Messages...), func(text string) error {
		reply.WriteString(text)
		if reply.Len() > maxAnswerBytes {
			return TooLong.Refuse("the answer is longer than %d bytes", maxAnswerBytes)
		}
		return emit(Event{wrote, text})
	})
	return reply.String(), err
}
