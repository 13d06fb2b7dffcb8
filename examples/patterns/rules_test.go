package main

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// persist repeats a call until its outcome is known.
func persist(call func() error) error {
	for {
		if err := call(); !worthRetrying(err) {
			return err
		}
	}
}

func TestANameHasOneOwner(t *testing.T) {
	for crash := range 20 {
		w := grainstest.New(t, NewMemberKind(), NewNicknameKind())
		rename := func(id, member, name string) error {
			return persist(func() error { return Rename(t.Context(), w, id, member, name) })
		}
		w.CrashAt(crash)
		for i, name := range []string{"ace", "bee", "ace", "ace"} {
			must(t, rename(strconv.Itoa(i), "ann", name))
		}
		must(t, rename("1", "ann", "bee")) // a late retry
		w.Settle()
		must(t, rename("1", "bob", "bee"))
		for member, name := range map[string]string{"ann": "bee", "bob": "ace"} {
			if err := rename("last", member, name); !errors.Is(err, NameTaken) {
				t.Errorf("crash %d: %s has asked for %s: %v", crash, member, name, err)
			}
		}
	}
}

// meddler calls a function before the first transaction.
type meddler struct {
	handles.Invoker
	meddle func()
}

func (m *meddler) Invoke(ctx context.Context, op *handles.Operation) error {
	if op.Method == handles.TransactionCommit && m.meddle != nil {
		m.meddle()
		m.meddle = nil
	}
	return m.Invoker.Invoke(ctx, op)
}

func TestADecisionIsAppliedOnceAndOnCurrentData(t *testing.T) {
	for crash := range 14 {
		ctx, w := t.Context(), grainstest.New(t, NewAccountKind(pretend{}))
		to := &meddler{w, func() {
			_, err := AccountAt(w, "ann").Deposit(ctx, 100)
			must(t, err)
			w.CrashAt(crash)
		}}
		for range 2 {
			must(t, persist(func() error { return Share(ctx, to, "gift", "ann", "bob") }))
		}
		w.Settle()
		for _, key := range []string{"ann", "bob"} {
			if err := persist(func() error { return AccountAt(w, key).Expect(ctx, 50) }); err != nil {
				t.Errorf("crash %d: %s does not have 50 cents: %v", crash, key, err)
			}
		}
	}
}

func TestCommentsGoWithTheirArticle(t *testing.T) {
	for crash := range 6 {
		ctx, w := t.Context(), grainstest.New(t, NewArticleKind(), NewCommentKind())
		article := ArticleAt(w, "news")
		must(t, article.Publish(ctx))
		var keys []string
		for range 101 {
			key, err := article.AddComment(ctx, "first!")
			must(t, err)
			keys = append(keys, key)
		}
		w.CrashAt(crash)
		must(t, persist(func() error { return article.Remove(ctx) }))
		late := persist(func() error {
			_, err := article.AddComment(ctx, "late")
			return err
		})
		if !errors.Is(late, NoArticle) {
			t.Errorf("crash %d: a late comment has got %v", crash, late)
		}
		w.Settle()
		for _, key := range keys {
			must(t, persist(func() error {
				text, err := CommentAt(w, key).Read(ctx)
				if text != "" {
					t.Errorf("crash %d: the comment %s is left", crash, key)
				}
				return err
			}))
		}
		must(t, persist(func() error { return article.Publish(ctx) }))
	}
}
