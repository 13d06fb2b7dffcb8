package main

import (
	"context"
	"errors"
	"iter"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// keptPieces is how many settled pieces stay, for the followers that are a little behind.
const keptPieces = 100

// Model streams the reply to a conversation. Its request must end with the context, or with the loop.
type Model func(ctx context.Context, prompt []Message) iter.Seq2[Piece, error]

// Piece is a part of a reply, with its price.
type Piece struct {
	Text   string
	Mail   *Mail `json:",omitempty"` // asks for the tool
	Tokens int
}

// Pieces has the reply that is being written. It is also the bill: no text is stored without its tokens.
var Pieces = grains.NewFeed[Piece](ConversationKind, "pieces").Public()

// Think calls the model. Each write extends its timeout, so only a stream that stalls is cut off.
//
//quern:retries attempts=3
//quern:with ReportsCancellation()
func (*Conversation) Think(model Model, t *grains.TaskTurn) error {
	var prompt []Message
	for entry, err := range History.Scan(t, 0) {
		if err != nil {
			return err
		}
		prompt = append(prompt, entry.Value)
	}
	self := ConversationAt(t.Afresh(), t.Key()) // afresh, because each attempt writes another reply
	left, err := self.Begin(t)
	if err != nil {
		return err
	}
	for piece, err := range model(t, prompt) {
		if err != nil {
			return err
		}
		left -= piece.Tokens
		if left < 0 {
			return NoTokens
		}
		if err := self.Write(t, piece); err != nil {
			return err
		}
	}
	return nil
}

// Begin pays for the pieces of an earlier attempt, drops their text, and returns the tokens that are left.
// No other attempt can spend those, because a grain rejects the writes of one that has been replaced.
//
//quern:internal
func (c *Conversation) Begin(t *grains.Turn) (int, error) {
	c.settle(t)
	if c.Spent >= budget {
		return 0, NoTokens // this undoes the turn, so ThinkDone keeps the text
	}
	return budget - c.Spent, nil
}

// Write stores a piece, which the followers then get.
//
//quern:internal
func (*Conversation) Write(t *grains.Turn, p Piece) { Pieces.Append(t, p) }

// ThinkDone sees every end of the task exactly once: a whole reply, a failure, or a stop.
func (c *Conversation) ThinkDone(t *grains.Turn, r grains.Result[struct{}, struct{}]) {
	reply := c.settle(t)
	switch {
	case r.Err == nil && reply.Mail != nil:
		c.propose(t, reply)
	case r.Err == nil:
		c.rest(t, reply)
	default:
		if reply.Text != "" { // keep the text that the user has seen, but no email
			History.Append(t, Message{Role: reply.Role, Text: reply.Text})
		}
		c.rest(t, Message{Role: "note", Text: explain(t, r.Err)})
	}
}

// settle pays for the new pieces, and joins them.
func (c *Conversation) settle(t *grains.Turn) Message {
	var text strings.Builder
	var mail *Mail
	for entry := range Pieces.After(t, c.Settled) {
		c.Settled = entry.Seq
		c.Spent += entry.Value.Tokens
		text.WriteString(entry.Value.Text)
		if entry.Value.Mail != nil {
			mail = entry.Value.Mail
		}
	}
	Pieces.Trim(t, keptPieces)
	return Message{"assistant", text.String(), mail}
}

// explain tells the user why a reply has ended early. The error of a model's service is only for the log.
func explain(t *grains.Turn, err error) string {
	switch {
	case errors.Is(err, failure.Canceled):
		return "Stopped."
	case errors.Is(err, NoTokens):
		return "The budget is used up."
	default:
		t.Log().Warn("the model has failed", "err", err)
		return "The model has failed. Please try again."
	}
}
