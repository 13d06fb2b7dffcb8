//go:build long

package long

import (
	"encoding/json"
	"math/big"
	"net/netip"
	"os"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// parcel has a field of each form that JSON gives to Go types.
type parcel struct {
	Label
	*Customs
	Weight   float32           `json:"weight"`
	Cents    int64             `json:"cents,string"`
	Photo    []byte            `json:"photo"`
	Sent     time.Time         `json:"sent,omitzero"`
	Transit  time.Duration     `json:"transit"`
	Size     [3]uint8          `json:"size"`
	Stops    map[int]string    `json:"stops"`
	Scanners []netip.Addr      `json:"scanners,omitempty"`
	Serial   *big.Int          `json:"serial"`
	Extra    json.RawMessage   `json:"extra"`
	Inside   []parcel          `json:"inside"`
	Next     *parcel           `json:"next,omitempty"`
	Related  map[string]*Label `json:"related"`
	Scratch  string            `json:"-"`
}

// These types are embedded in the type parcel.
type (
	Label   struct{ To string }
	Customs struct{ Declared bool }
)

func echo[S, Q any](kind grains.Name, name string) grains.Part[S] {
	return grains.OnRead(grains.Read[Q, Q](kind, name), func(_ *S, _ *grains.View, in Q) (Q, error) { return in, nil })
}

func typeScriptKinds() []*grains.Kind {
	scans := grains.NewFeed[Label]("Depot", "scans").Public()
	return []*grains.Kind{
		grains.New("Depot", echo[int, parcel]("Depot", "Echo"),
			grains.OnWrite(grains.Write[Label, int]("Depot", "Scan").Refuses("NO_ADDRESS", "TOO_FAR"), func(count *int, t *grains.Turn, in Label) (int, error) {
				if in.To == "" {
					return 0, failure.Refusal("NO_ADDRESS").Refuse("where to?").With("field", "To")
				}
				*count++
				scans.Append(t, in)
				return *count, nil
			}),
			grains.OnRead(grains.Read[struct{}, int]("Depot", "Count"), func(count *int, _ *grains.View, _ struct{}) (int, error) { return *count, nil }),
		).Keeps(scans),
		grains.New(bankv1.AccountKind,
			grains.OnWrite(bankv1.AccountMethods.Deposit, func(a *bankv1.AccountState, _ *grains.Turn, in *bankv1.DepositRequest) (*bankv1.Balance, error) {
				a.Cents += int64(in.GetCents())
				return &bankv1.Balance{Cents: a.GetCents()}, nil
			}),
			// Together, these messages have oneofs, maps, enumerations, bytes, floats and well-known types.
			echo[bankv1.AccountState, *quernv1.TransactionServiceCommitRequest](bankv1.AccountKind, "EchoTransaction"),
			echo[bankv1.AccountState, *quernv1.ActivityPoint](bankv1.AccountKind, "EchoPoint"),
			echo[bankv1.AccountState, *quernv1.GrainCommand](bankv1.AccountKind, "EchoCommand"),
			echo[bankv1.AccountState, *quernv1.FeedEntry](bankv1.AccountKind, "EchoEntry"),
			echo[bankv1.AccountState, *structpb.Struct](bankv1.AccountKind, "EchoStruct")),
	}
}

// TestTypeScriptClient generates TypeScript types from a node's OpenAPI document. It then type-checks
// and runs testdata/typescript/client.ts, which calls a struct kind and a protobuf kind, and module.ts,
// which uses the JavaScript module.
func TestTypeScriptClient(t *testing.T) {
	js := testservice.TypeScript(t)
	n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, HTTP: "127.0.0.1:0", Kinds: typeScriptKinds()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	dir, url := js.Dir, "http://"+n.HTTPAddr()
	if err := os.CopyFS(dir, os.DirFS("testdata/typescript")); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(dir, os.DirFS("../../../server/internal/web/module")); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"node_modules/openapi-typescript/bin/cli.js", url + "/openapi.json", "--output", "api.ts"},
		{"node_modules/tsc/bin/tsc", "--strict", "--skipLibCheck", "--target", "es2022", "--module", "nodenext", "client.ts"},
		{"node_modules/tsc/bin/tsc", "--strict", "--target", "es2022", "--module", "nodenext", "module.ts"},
		{"client.js", url},
		{"module.js", url},
	} {
		js.Run(t, args...)
	}
}
