package inspect

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/query"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// NewWindow returns a window for a request of KeyService.Total, or for one of KeyService.Find that has a limit.
func (ins *Inspector) NewWindow(ctx context.Context, request proto.Message) (*query.Window, error) {
	in, _ := request.(*quernv1.KeyServiceFindRequest)
	if total, ok := request.(*quernv1.KeyServiceTotalRequest); ok {
		in = &quernv1.KeyServiceFindRequest{Kind: total.GetKind(), Index: total.GetIndex(), StateVersions: total.GetStateVersions()}
	}
	k, err := ins.queriedKind(ctx, in)
	if err != nil {
		return nil, err
	}
	indexed := in.GetIndex() != ""
	return ins.scanner.NewWindow(k, proto.Clone(request), func(ctx context.Context) (context.Context, error) {
		if indexed {
			if err := ins.node.AwaitRebuilds(ctx, k); err != nil {
				return nil, err
			}
		}
		return ins.prepareToShow(ctx, k.Name(), "")
	})
}
