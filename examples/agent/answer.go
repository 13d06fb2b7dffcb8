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

var (
	// Answer is the workflow that answers one question.
	Answer = workflow.New[Question, struct{}]("Answer")
	// Think is the step that asks the model. A cancellation ends its request.
	Think = workflow.NewStep[Question, string]("Think").Interruptible().
		With(workflow.Retries{Timeout: 10 * time.Minute, Attempts: 5})
)

func kinds(m Model) []*grains.Kind {
	return []*grains.Kind{NewConversationKind(), Answer.Kind(answer, workflow.OnStep(Think, m.think), workflow.Keep(time.Hour))}
}

// answer is the agent's loop. It asks the model, and uses the tool, until the model has finished.
func answer(w *workflow.Run, q Question) (struct{}, error) {
	result := Result{Number: q.Number}
	for ; ; q.Waits++ {
		turn := w.Scope(q.Waits)
		text, err := Think.Do(turn, q)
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
			return struct{}{}, err
		}
		q.Messages = append(q.Messages, Message{"assistant", text}, Message{"user", timeIsUp})
	}
	return workflow.Call(w, ConversationMethods.Finish, q.Conversation, result)
}

func wantedWait(text string) (d time.Duration, wanted bool) {
	match := waitTool.FindStringSubmatch(text)
	if match == nil {
		return 0, false
	}
	d, err := time.ParseDuration(match[1])
	return d, err == nil
}

// think is one attempt of the step. It streams the model's reply into the feed Events.
func (m Model) think(a *workflow.Attempt, q Question) (string, error) {
	emit := func(e Event) error {
		// Each attempt writes different text, so none may get a replay of an earlier one's writes.
		return ConversationAt(a.Afresh(), q.Conversation).Emit(a, Piece{Writer{q.Number, q.Waits, a.Number()}, e})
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
