package main

import (
	"fmt"
	"io"
	"strings"
	"unicode"
)

// screen renders the events of a conversation. A follower in a browser would apply the same rules.
type screen struct {
	out      io.Writer
	terminal bool   // whether out is a terminal, on which text can be erased
	settled  string // the text that no event will change
	partial  string // the answer of the current attempt so far
}

const eraseTerminal = "\x1b[H\x1b[2J"

// text returns the conversation as it should appear now.
func (s *screen) text() string { return s.settled + s.partial }

// apply updates the screen with the next event.
func (s *screen) apply(e Event) {
	switch text := printable(e.Text); e.Type {
	case asked:
		s.settle("you: " + text + "\nagent: ")
	case began:
		s.dropPartial()
	case wrote:
		s.partial += text
		fmt.Fprint(s.out, text)
	case resumed:
		s.settle("\nagent: ")
	case answered:
		s.settle("\n\n")
	case stopped:
		s.settle(" [stopped]\n\n")
	case failed:
		s.settle(" [failed: " + text + "]\n\n")
	}
}

// settle makes the partial answer final, and adds text after it.
func (s *screen) settle(text string) {
	s.settled, s.partial = s.text()+text, ""
	fmt.Fprint(s.out, text)
}

// dropPartial removes the partial answer of an attempt that has failed or was interrupted.
func (s *screen) dropPartial() {
	switch {
	case s.partial == "":
	case s.terminal:
		fmt.Fprint(s.out, eraseTerminal, s.settled)
	default:
		fmt.Fprint(s.out, " [starting over]\nagent: ")
	}
	s.partial = ""
}

// printable removes the characters that could act as terminal control codes.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			return -1
		}
		return r
	}, text)
}
