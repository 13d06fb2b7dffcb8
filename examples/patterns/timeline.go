package main

import "github.com/quern-io/quern/grains"

// Author is the state of a user who writes posts. The feed Posts holds the posts, and the
// author's followers are that feed's subscribers.
//
//quern:kind
type Author struct{}

// Timeline is what one user sees.
//
//quern:kind
type Timeline struct{ Posts []string }

var Posts = grains.NewFeed[string](AuthorKind, "posts")

// AddFollower makes the author's later posts appear in a user's timeline.
func (*Author) AddFollower(t *grains.Turn, user string) {
	Posts.Subscribe(t, TimelineMethods.Deliver, user)
}

// Publish takes the same time for any number of followers.
func (*Author) Publish(t *grains.Turn, text string) { Posts.Append(t, text) }

// Deliver runs once for each post, and keeps the latest 100.
//
//quern:internal
func (l *Timeline) Deliver(_ *grains.Turn, post grains.Entry[string]) {
	l.Posts = append(l.Posts[max(0, len(l.Posts)-99):], post.Value)
}

// Latest returns the posts that the timeline has kept.
func (l *Timeline) Latest(*grains.View) []string { return l.Posts }
