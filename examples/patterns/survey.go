package main

import (
	"strconv"

	"github.com/quern-io/quern/grains"
)

// Survey asks any number of voters, whose keys are numbers.
//
//quern:kind
type Survey struct{ Voters, Asked, Yes, No int }

func (s *Survey) Open(t *grains.Turn, voters int) {
	if s.Voters == 0 {
		s.Voters = voters
		s.ask(t)
	}
}

// ask sends to 500 voters, and continues in a later turn.
//
//quern:internal
func (s *Survey) ask(t *grains.Turn) {
	for range min(500, s.Voters-s.Asked) {
		SendToVoter(t, strconv.Itoa(s.Asked)).consider()
		s.Asked++
	}
	if s.Asked < s.Voters {
		SendToSurvey(t, t.Key()).ask()
	}
}

//quern:internal
func (s *Survey) count(_ *grains.Turn, yes bool) {
	if yes {
		s.Yes++
	} else {
		s.No++
	}
}

func (s *Survey) Result(*grains.View) Survey { return *s }

//quern:kind
type Voter struct{ InFavor bool }

//quern:internal
func (v *Voter) consider(t *grains.Turn) {
	SendToSurvey(t, t.Caller().Key).count(v.InFavor)
}

//quern:internal
func (v *Voter) persuade(*grains.Turn) { v.InFavor = true }

// Courier lets a program send messages.
//
//quern:kind
type Courier struct{}

// Persuade returns when the message is durable, even if the voter is busy.
func (*Courier) Persuade(t *grains.Turn, voter string) {
	SendToVoter(t, voter).persuade()
}
