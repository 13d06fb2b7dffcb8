//go:build long

package console

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

type article struct {
	Author, PasswordHash, APIKey, Authtoken, SessionID string
	Slug, Title, Body                                  string
	Created                                            time.Time
	Likes                                              int
}

type review struct {
	Tokens []string
	Body   string
}

// TestLongValues shows more articles than one request lists.
func TestLongValues(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	publish := grains.Write[article, int]("Article", "Publish")
	reviews := workflow.NewQueue[review, int]("Reviews")
	byScore := grains.NewIndex[article, float64]("Article", "ByScore")
	articles := grains.New("Article", grains.OnWrite(publish, func(a *article, _ *grains.Turn, in article) (int, error) {
		*a = in
		return 0, nil
	}), grains.OnIndex(byScore, func(a *article) []float64 { return []float64{float64(a.Likes) / 2} }))
	n := openNodes(t, quern.Config{Store: quern.StoreMemory, Shards: 2, Kinds: []*grains.Kind{articles, reviews.Kind(workflow.Limits{}, nil)}})[0]
	for i := range 10_003 {
		title := fmt.Sprintf("Part %05d of how to grind flour by hand", i)
		a := article{Author: rand.Text(), PasswordHash: "unlisted", APIKey: "unlisted", Title: title, Created: time.Now(), Likes: i}
		a.Authtoken, a.SessionID = "unlisted", "unlisted"
		a.Slug = strings.ReplaceAll(strings.ToLower(title), " ", "-")
		if i < 60 {
			a.Body = title + strings.Repeat(".\nTurn the upper stone slowly, and add grain", 100)
			_, err := reviews.Add.Call(t.Context(), n, "main", workflow.Job[review]{Group: a.Slug, Request: review{[]string{"unlisted"}, a.Body}})
			must(t, err)
		}
		_, err := publish.Call(t.Context(), n, a.Slug, a)
		must(t, err)
	}
	hasLines := func(table string) {
		t.Helper()
		b.Shows(table, "Part 00003")
		b.audit(table)
		if tall := b.Run(`(table) => [...document.querySelector(table).rows].filter((row) => row.offsetHeight > 50).length`, table); tall != "0" {
			t.Errorf("%s rows of %s take more than a line", tall, table)
		}
	}

	b.Open("http://" + n.HTTPAddr() + "/console/#/kinds")
	b.Shows("#kinds tbody", `^Article\s+10,003\s`)
	b.Open("http://" + n.HTTPAddr() + "/console/#/grains?kind=Article")
	hasLines("#grains")
	b.Shows("#grains thead", `Key\s+Author\s+Title`) // the slug repeats the key
	b.lacks("unlisted")
	b.openKey("Reviews", "main")
	hasLines("#pending")
	b.lacks("unlisted")
	b.Open("http://" + n.HTTPAddr() + "/console/#/grains?kind=Article&index=ByScore")
	b.Shows(".conditions", "is at least")
}
