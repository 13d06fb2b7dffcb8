package wire

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TotalGrains returns the result of KeyService.Total. It retries temporary failures, as [invoke.FindGrains] does.
func TotalGrains(ctx context.Context, to handles.Invoker, in *quernv1.KeyServiceTotalRequest) ([]*quernv1.IndexTotal, error) {
	var totals []*quernv1.IndexTotal
	var notReady error // is kept from paging.Pages, which would retry it
	pages := paging.Pages(ctx, func(ctx context.Context, _ string) ([]*quernv1.IndexTotal, string, error) {
		out := new(quernv1.KeyServiceTotalResponse)
		switch err := to.Invoke(ctx, &handles.Operation{Method: invoke.KeyTotal, Request: in, Reply: out}); {
		case errors.Is(err, failure.IndexNotReady):
			notReady = err
			return nil, "", nil
		case err != nil:
			return nil, "", err
		}
		return out.GetTotals(), "", nil
	})
	for page, err := range pages {
		if err != nil {
			return nil, err
		}
		totals = page
	}
	return totals, notReady
}
