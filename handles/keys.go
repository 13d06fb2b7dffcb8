package handles

import (
	"context"
	"iter"

	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The names of the built-in kinds, for [Keys] and [Outcome].
const (
	KindCounter     = invoke.KindCounter     // "counter"
	KindMap         = invoke.KindMap         // "map"
	KindLock        = invoke.KindLock        // "lock"
	KindTransaction = invoke.KindTransaction // "transaction"
)

// KeyLister lists keys one page at a time. Nodes and clients implement it.
type KeyLister interface {
	ListKeys(ctx context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error)
}

// KeyOptions configure [Keys].
type KeyOptions struct {
	// Prefix restricts the listing to keys that begin with this string.
	Prefix string
	// Values includes each key's value in the listing.
	Values bool
	// PageSize is the number of keys to request at a time. The default and maximum is 10,000.
	PageSize int
}

// Keys returns an iterator over the keys of a kind, in byte order. kind is [KindCounter],
// [KindMap], [KindLock], or the name of a user-defined kind.
//
//	for k, err := range handles.Keys(ctx, node, handles.KindCounter, handles.KeyOptions{Prefix: "page:", Values: true}) {
//		if err != nil {
//			return err
//		}
//		fmt.Println(k.GetKey(), k.GetCounter().GetValue())
//	}
//
// Each page reflects the data that was durable while the page was read. A key that exists for the
// whole iteration is yielded exactly once. An error ends the iteration.
func Keys(ctx context.Context, of KeyLister, kind string, o KeyOptions) iter.Seq2[*quernv1.ListedKey, error] {
	size := uint32(invoke.KeyPage)
	if o.PageSize > 0 {
		size = uint32(min(o.PageSize, invoke.KeyPage))
	}
	pages := paging.Pages(ctx, func(ctx context.Context, after string) ([]*quernv1.ListedKey, string, error) {
		page, err := of.ListKeys(ctx, &quernv1.KeyServiceListRequest{Kind: kind, Prefix: o.Prefix, Values: o.Values, Limit: size, After: after})
		return page.GetKeys(), page.GetNext(), err
	})
	return func(yield func(*quernv1.ListedKey, error) bool) {
		for page, err := range pages {
			if err != nil {
				yield(nil, err)
				return
			}
			for _, k := range page {
				if !yield(k, nil) {
					return
				}
			}
		}
	}
}
