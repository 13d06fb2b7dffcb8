package paging_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/paging"
)

// A book is a source of pages, each of which contains its own number. If book.fails is not nil,
// every second call returns that error.
type book struct {
	pages, calls int
	fails        error
}

func (b *book) read(_ context.Context, after string) (page int, next string, err error) {
	b.calls++
	if b.fails != nil && b.calls%2 == 1 {
		return 0, "", b.fails
	}
	if after != "" {
		page, _ = strconv.Atoi(after)
	}
	if page+1 < b.pages {
		next = strconv.Itoa(page + 1)
	}
	return page, next, nil
}

func TestPages(t *testing.T) {
	t.Parallel()
	moving, broken := failure.New(failure.Moving, "the shard moves"), failure.New(failure.Denied, "no right")
	for _, tt := range []struct {
		book book
		take int
		want []int
		err  error
	}{
		{book: book{pages: 1}, take: 9, want: []int{0}},
		{book: book{pages: 5}, take: 9, want: []int{0, 1, 2, 3, 4}},
		{book: book{pages: 5, fails: moving}, take: 9, want: []int{0, 1, 2, 3, 4}},
		{book: book{pages: 5}, take: 1, want: []int{0}},
		{book: book{pages: 5}, take: 4, want: []int{0, 1, 2, 3}},
		{book: book{pages: 5, fails: broken}, take: 9, err: broken},
	} {
		synctest.Test(t, func(t *testing.T) { // also checks that all goroutines exit
			var got []int
			var failed error
			for page, err := range paging.Pages(t.Context(), tt.book.read) {
				if err != nil {
					failed = err
					continue
				}
				if got = append(got, page); len(got) == tt.take {
					break
				}
			}
			if !slices.Equal(got, tt.want) || !errors.Is(failed, tt.err) {
				t.Errorf("%d pages, %d taken: %v, %v; want %v, %v", tt.book.pages, tt.take, got, failed, tt.want, tt.err)
			}
			if tt.take == 1 && tt.book.calls != 1 {
				t.Errorf("%d calls for the first page", tt.book.calls)
			}
		})
	}
}
