package command

import (
	"context"
	"strings"
	"testing"

	"github.com/quern-io/quern/client"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// unsure is a cluster that cannot read the value of one key, and whose node n2 has died with its shards.
type unsure struct{ fakeConnection }

func (unsure) ListKeys(context.Context, *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	value := &quernv1.ListedKey_Counter{Counter: &quernv1.CounterServiceGetResponse{Value: 7}}
	return &quernv1.KeyServiceListResponse{Keys: []*quernv1.ListedKey{{Key: "damaged"}, {Key: "sound", Value: value}}}, nil
}

func (unsure) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{{Node: "n2", State: "unreachable", Shards: 3}}}, nil
}

func TestUnknownIsNotZero(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		args           string
		fails          bool
		stdout, stderr string
	}{
		{"counter list", true, "sound\t7\n", `"damaged"`},
		{"counter list --limit 1", true, "", `"damaged"`},
		{"counter list --keys-only", false, "damaged\nsound\n", ""},
		{"cluster drain n2 --wait", true, "", "stopped responding"},
	} {
		var stdout, stderr strings.Builder
		a := &app{stdout: &stdout, stderr: &stderr}
		a.dial = func(context.Context, string, client.Options) (connection, error) {
			return unsure{fakeConnection{newFake()}}, nil
		}
		code := a.run(t.Context(), strings.Fields(test.args))
		if (code != exitDone) != test.fails || stdout.String() != test.stdout || !strings.Contains(stderr.String(), test.stderr) {
			t.Errorf("%s: %v", test.args, ran{code, stdout.String(), stderr.String()})
		}
	}
}
