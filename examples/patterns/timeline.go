package main

import "github.com/quern-io/quern/grains"

// Author is the state of a user who writes posts. The feed Posts holds the posts, and the
// author's followers are that feed's subscribers.
type Author struct{}

// Timeline is what one user sees.
type Timeline struct{ Unread []string }

var (
	Posts = grains.NewFeed[string]("Author", "posts")

	AddFollower = grains.Write[string, struct{}]("Author", "AddFollower")
	Publish     = grains.Write[string, uint64]("Author", "Publish")
	Deliver     = grains.Write[grains.Entry[string], struct{}]("Timeline", "Deliver")
	Unread      = grains.Read[struct{}, []string]("Timeline", "Unread")
)

var authors = grains.New("Author",
	grains.OnWrite(AddFollower, (*Author).AddFollower),
	grains.OnWrite(Publish, (*Author).Publish),
).Keeps(Posts)

var timelines = grains.New("Timeline",
	grains.OnWrite(Deliver, (*Timeline).Deliver).Internal(),
	grains.OnRead(Unread, func(l *Timeline, _ *grains.View, _ struct{}) ([]string, error) { return l.Unread, nil }),
)

// AddFollower makes the author's later posts appear in a user's timeline.
func (a *Author) AddFollower(t *grains.Turn, user string) (struct{}, error) {
	Posts.Subscribe(t, Deliver, user)
	return struct{}{}, nil
}

// Publish takes the same time for any number of followers.
func (a *Author) Publish(t *grains.Turn, text string) (uint64, error) {
	return Posts.Append(t, text), nil
}

// Deliver runs once for each post, and keeps the latest 100.
func (l *Timeline) Deliver(_ *grains.Turn, post grains.Entry[string]) (struct{}, error) {
	l.Unread = append(l.Unread[max(0, len(l.Unread)-99):], post.Value)
	return struct{}{}, nil
}
