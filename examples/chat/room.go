package main

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	maxText       = 2_000 // characters
	maxMembers    = 1_000
	historyPage   = 50
	historyLength = 10_000

	BadText    = failure.Refusal("BAD_TEXT")
	RoomFull   = failure.Refusal("ROOM_FULL")
	NotAMember = failure.Refusal("NOT_A_MEMBER")
)

// Room is the state of a chat room. It is empty, because the room's data is in its collections.
// The grain's key is the room's name.
//
//quern:kind
type Room struct{}

// Line is something that a member has written or done.
type Line struct {
	From  string
	Text  string `json:",omitempty"`
	Event string `json:",omitempty"` // "joined" or "left"; empty if the line has a text
}

var (
	Members = grains.NewTable[string, struct{}](RoomKind, "members")
	Lines   = grains.NewFeed[Line](RoomKind, "lines").Public()
)

// Join makes the caller a member of the room. It does nothing if the caller is already a member.
//
//quern:refuses RoomFull
func (*Room) Join(t *grains.Turn) error {
	name := t.Caller().User
	if Members.Has(t, name) {
		return nil
	}
	if Members.Len(t) >= maxMembers {
		return RoomFull.Refuse("the room already has %d members", maxMembers)
	}
	Members.Put(t, name, struct{}{})
	add(t, Line{From: name, Event: "joined"})
	return nil
}

// Leave removes the caller from the room.
func (*Room) Leave(t *grains.Turn) {
	if name := t.Caller().User; Members.Has(t, name) {
		Members.Delete(t, name)
		add(t, Line{From: name, Event: "left"})
	}
}

// Post adds a member's text to the room, and returns the line's sequence number.
//
//quern:refuses BadText NotAMember
func (*Room) Post(t *grains.Turn, text string) (uint64, error) {
	if err := checkText("text", text, maxText); err != nil {
		return 0, err
	}
	name := t.Caller().User
	if !Members.Has(t, name) {
		return 0, NotAMember.Refuse("%q has not joined this room", name)
	}
	return add(t, Line{From: name, Text: text}), nil
}

// Who returns the names of the members in order.
func (*Room) Who(v *grains.View) []string {
	names := []string{}
	for name := range Members.All(v) {
		names = append(names, name)
	}
	return names
}

// History returns the page of lines that precedes the given sequence number, oldest first. If the
// number is 0, History returns the latest lines.
func (*Room) History(v *grains.View, before uint64) []grains.Entry[Line] {
	if before == 0 {
		before = Lines.Last(v) + 1
	}
	page := []grains.Entry[Line]{}
	for entry := range Lines.Before(v, before) {
		if page = append(page, entry); len(page) == historyPage {
			break
		}
	}
	slices.Reverse(page)
	return page
}

// add appends a line, which every follower of the room receives once the turn is durable.
func add(t *grains.Turn, line Line) uint64 {
	seq := Lines.Append(t, line)
	Lines.Trim(t, historyLength)
	return seq
}

func checkText(what, text string, limit int) error {
	if strings.TrimSpace(text) == "" {
		return BadText.Refuse("the %s is empty", what)
	}
	if n := utf8.RuneCountInString(text); n > limit {
		return BadText.Refuse("the %s is too long: %d characters, limit %d", what, n, limit)
	}
	return nil
}

// open lets anyone read the rooms, and lets users who have logged in write to them.
var open = []grains.Route{
	RoomMethods.Join.Allow(grains.LoggedIn),
	RoomMethods.Leave.Allow(grains.LoggedIn),
	RoomMethods.Post.Allow(grains.LoggedIn),
	RoomMethods.Who.Allow(grains.Anyone),
	RoomMethods.History.Allow(grains.Anyone),
	Lines.Allow(grains.Anyone),
}
