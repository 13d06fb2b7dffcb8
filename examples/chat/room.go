package main

import (
	"maps"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	day          = 24 * time.Hour
	keepCursors  = 10 * time.Second
	maxNameBytes = 40
)

// NotAdmitted refuses the lines of a user who may not be in the room.
const NotAdmitted failure.Refusal = "NOT_ADMITTED"

// Room is a chat room. The grain's key is the room's name.
//
//quern:kind
type Room struct{}

// Draft is a line as a client sends it. A client numbers its lines from 1, and sends each again after it has
// reconnected, until it has seen the line in the feed.
type Draft struct {
	Client string // chosen at random by each page
	Number int64
	Text   string
}

// Line is a line of the room.
type Line struct {
	Draft

	User string
}

// Lines has what was said.
var Lines = grains.NewFeed[Line](RoomKind, "lines").Public().KeepFor(day)

// Sender is a client on a certain day. It includes the user, so that nobody can use up the numbers of another.
type Sender struct {
	Day          time.Time
	User, Client string
}

// LastNumbers has the number of each sender's last line. An entry expires at the end of the next day, when its lines have too.
var LastNumbers = grains.NewTable[Sender, int64](RoomKind, "last_numbers").KeepFor(2 * day)

func (*Room) admits(user string) bool { return user != "" && len(user) <= maxNameBytes }

// Admits reports whether the caller may be in the room.
func (r *Room) Admits(v *grains.View) bool { return r.admits(v.Caller().User) }

// Say adds the lines that the room does not have yet.
//
//quern:repeatable
func (r *Room) Say(t *grains.Turn, drafts []Draft) error {
	user := t.Caller().User
	if !r.admits(user) {
		return NotAdmitted
	}
	today := t.Now().Truncate(day)
	for _, d := range drafts {
		sender := Sender{Day: today, User: user, Client: d.Client}
		last, found := LastNumbers.Get(t, sender)
		if !found {
			last, _ = LastNumbers.Get(t, Sender{Day: today.Add(-day), User: user, Client: d.Client})
		}
		if d.Number > last {
			LastNumbers.Put(t, sender, d.Number)
			Lines.Append(t, Line{Draft: d, User: user})
		}
	}
	return nil
}

// Online returns the users who are watching this method.
func (*Room) Online(q *grains.Query) []string { return q.Watchers() }

// Board has the cursors of a room, under the same key. Nothing of it is stored. It is a kind of its own, because a
// turn of the room that is undone would reset the map.
//
//quern:kind
type Board struct {
	Cursors map[string]Cursor `json:"-"` // by user
}

// Point is a position, as fractions of the page's width and height.
type Point struct{ X, Y float64 }

// Cursor is where a user has last pointed.
type Cursor struct {
	Point

	At time.Time
}

// Move sets the caller's cursor, and forgets those that have not moved for a while.
//
//quern:repeatable
func (b *Board) Move(t *grains.Turn, to Point) {
	if b.Cursors == nil {
		b.Cursors = make(map[string]Cursor)
	}
	maps.DeleteFunc(b.Cursors, func(_ string, c Cursor) bool { return t.Now().Sub(c.At) > keepCursors })
	b.Cursors[t.Caller().User] = Cursor{Point: to, At: t.Now()}
}

// All returns the cursors by user.
func (b *Board) All(*grains.View) map[string]Cursor { return b.Cursors }
