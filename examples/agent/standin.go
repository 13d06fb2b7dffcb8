package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"regexp"
	"strings"
	"time"
)

const story = `The miller's daughter counted every sack that came through the door, and cut a notch into the beam for each one.

One night a storm stopped the wheel, blew out the lamp, and sent everyone to bed in the middle of the work. In the morning, the farmers stood in the yard and argued about whose grain had been ground, and who had paid.

She said nothing. She ran her thumb along the beam, found the last notch, and lifted the next sack.`

var address = regexp.MustCompile(`[\w.+-]+@[\w-]+(\.[\w-]+)+`)

// standIn is a Model that needs no key. It knows a few replies, and each word is a token.
func standIn(ctx context.Context, prompt []Message) iter.Seq2[Piece, error] {
	text, mail := script(prompt[len(prompt)-1])
	return func(yield func(Piece, error) bool) {
		for word := range strings.SplitAfterSeq(text, " ") {
			if !yield(Piece{Text: word, Tokens: 1}, pause(ctx, 80*time.Millisecond)) {
				return
			}
		}
		if mail != nil {
			yield(Piece{Mail: mail, Tokens: len(strings.Fields(mail.Body))}, nil)
		}
	}
}

func script(last Message) (string, *Mail) {
	switch words := strings.ToLower(last.Text); {
	case last.Role == "tool":
		return "That is settled, then. What else can I do for you?", nil
	case strings.Contains(words, "mail"):
		to := cmp.Or(address.FindString(last.Text), "team@example.com")
		return "Here is a draft. I will send it only if you approve.",
			&Mail{to, "Friday's meeting", "Hello,\n\nCould we move Friday's meeting to ten o'clock? The room is taken at nine."}
	case strings.Contains(words, "story"):
		return story, nil
	default:
		return fmt.Sprintf("You wrote “%s”. I only stand in for a language model, but I can tell a story, or write an email. "+
			"While I am writing, reload the page, press Stop, or kill the program and start it again.", last.Text), nil
	}
}

// pretendToSend is a Mailer that takes a second, and sends nothing.
func pretendToSend(ctx context.Context, _ Mail) error { return pause(ctx, time.Second) }

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
