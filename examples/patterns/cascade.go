package main

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const NoArticle = failure.Refusal("NO_ARTICLE")

// Article owns its comments.
//
//quern:kind
type Article struct{ Published, Removed bool }

// Comment is created and deleted by its article.
//
//quern:kind
type Comment struct{ Text string }

// Publish refuses while the comments of an earlier article with this key are being deleted.
func (a *Article) Publish(*grains.Turn) error {
	if a.Removed {
		return NoArticle
	}
	a.Published = true
	return nil
}

func (c *Comment) Read(*grains.View) string { return c.Text }

//quern:internal
func (c *Comment) create(_ *grains.Turn, text string) { c.Text = text }

//quern:internal
func (*Comment) remove(t *grains.Turn) { t.Delete() }

var Comments = grains.NewTable[string, struct{}](ArticleKind, "comments")

// AddComment returns the key of the new comment.
func (a *Article) AddComment(t *grains.Turn, text string) (string, error) {
	if !a.Published || a.Removed {
		return "", NoArticle
	}
	Comments.Put(t, t.ID(), struct{}{})
	SendToComment(t, t.ID()).create(text)
	return t.ID(), nil
}

func (a *Article) Remove(t *grains.Turn) {
	if !a.Removed {
		a.Removed = true
		a.sweep(t)
	}
}

// sweep deletes 100 comments in each turn, and the article last.
//
//quern:internal
func (*Article) sweep(t *grains.Turn) {
	n := 0
	for key := range Comments.All(t) {
		Comments.Delete(t, key)
		SendToComment(t, key).remove()
		n++
		if n == 100 {
			SendToArticle(t, t.Key()).sweep()
			return
		}
	}
	t.Delete()
}
