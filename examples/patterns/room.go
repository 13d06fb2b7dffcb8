package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Room is the state of one chat room. Everything that grows is in its collections.
type Room struct{}

// Member is a user who has joined a room.
type Member struct{ Since time.Time }

// Line is one message in a room.
type Line struct{ From, Text string }

// NotAMember refuses a line from a user who has not joined the room.
const NotAMember = failure.Refusal("NOT_A_MEMBER")

var (
	Join    = grains.Write[string, struct{}]("Room", "Join")
	Post    = grains.Write[Line, uint64]("Room", "Post")
	History = grains.Read[uint64, []grains.Entry[Line]]("Room", "History")
)

var (
	Members = grains.NewTable[string, Member]("Room", "members")
	Lines   = grains.NewFeed[Line]("Room", "lines")
)

// Post adds a line to the room, and returns its sequence number.
func (*Room) Post(t *grains.Turn, line Line) (uint64, error) {
	if !Members.Has(t, line.From) {
		return 0, NotAMember
	}
	return Lines.Append(t, line), nil
}

// History returns up to 100 lines that follow the given sequence number.
func (*Room) History(t *grains.View, after uint64) (page []grains.Entry[Line], _ error) {
	for entry := range Lines.After(t, after) {
		if page = append(page, entry); len(page) == 100 {
			break
		}
	}
	return page, nil
}

var rooms = grains.New("Room",
	grains.OnWrite(Join, (*Room).Join),
	grains.OnWrite(Post, (*Room).Post),
	grains.OnRead(History, (*Room).History),
).Keeps(Members, Lines)

// Join makes a user a member of the room.
func (*Room) Join(t *grains.Turn, user string) (none struct{}, _ error) {
	if !Members.Has(t, user) {
		Members.Put(t, user, Member{Since: t.Now()})
	}
	return none, nil
}
