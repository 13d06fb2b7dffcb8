package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/depot/depotv1"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	config.Store = quern.StoreMemory
	config.Listen, config.HTTP = "127.0.0.1:0", "127.0.0.1:0"
	config.Kinds = []*grains.Kind{stockKind, NewRestockKind()}
	node, err := quern.Open(t.Context(), config)
	check(t, err)
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	return node
}

// onBothPorts runs a test with an ordinary gRPC stub for each listener, and a new node each time.
func onBothPorts(t *testing.T, config quern.Config, test func(depotv1.StockClient)) {
	t.Helper()
	for _, addr := range []func(*quern.Node) string{(*quern.Node).GRPCAddr, (*quern.Node).HTTPAddr} {
		conn, err := grpc.NewClient(addr(open(t, config)), grpc.WithTransportCredentials(insecure.NewCredentials()))
		check(t, err)
		test(depotv1.NewStockClient(conn))
		check(t, conn.Close())
	}
}

func TestStubs(t *testing.T) {
	t.Parallel()
	tea := metadata.AppendToOutgoingContext(t.Context(), "quern-key", "tea")
	onBothPorts(t, quern.Config{}, func(stock depotv1.StockClient) {
		var trailers metadata.MD
		_, err := stock.Take(tea, &depotv1.Amount{Units: 1}, grpc.Trailer(&trailers))
		if status.Convert(err).Message() != "SOLD_OUT" || !slices.Equal(trailers["quern-code"], []string{"SOLD_OUT"}) {
			t.Errorf("the refusal is %v, with the trailers %q", err, trailers)
		}
		totals, err := stock.WatchTotal(metadata.AppendToOutgoingContext(t.Context(), "quern-key", "all"), nil)
		check(t, err)
		for _, want := range []int64{0, 10, 20} {
			if total, err := totals.Recv(); err != nil || total.GetUnits() != want {
				t.Fatalf("the total is %v, %v; want %d", total, err, want)
			}
			_, err = stock.Reorder(tea, &depotv1.Amount{Units: 10})
			check(t, err)
		}
	})
}

func TestWatchNeedsAKeyAndTheRightToRead(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "access.yaml")
	const users = "enforce: true\nusers: {ann: {secrets: ['sha256:%x'], rights: [read depot.v1.Stock all]}}"
	check(t, os.WriteFile(file, fmt.Appendf(nil, users, sha256.Sum256([]byte("ann"))), 0o600))
	onBothPorts(t, quern.Config{Access: file}, func(stock depotv1.StockClient) {
		for want, headers := range map[codes.Code][]string{
			codes.OK:               {"authorization", "Bearer ann", "quern-key", "all"},
			codes.PermissionDenied: {"authorization", "Bearer ann", "quern-key", "tea"},
			codes.InvalidArgument:  {"authorization", "Bearer ann"},
			codes.Unauthenticated:  {"quern-key", "all"},
		} {
			totals, err := stock.WatchTotal(metadata.AppendToOutgoingContext(t.Context(), headers...), nil)
			check(t, err)
			if _, err := totals.Recv(); status.Code(err) != want {
				t.Errorf("with %q: %v, want %v", headers, err, want)
			}
		}
	})
}

func TestWatchFollowsTheRuleOfItsRead(t *testing.T) {
	t.Parallel()
	node := open(t, quern.Config{})
	_, err := depotv1.StockAt(node, "tea").Add(t.Context(), &depotv1.Amount{Units: 7})
	check(t, err)
	site := httptest.NewServer(node.Web(depotv1.StockMethods.Total.Allow(func(_, key string, _ *emptypb.Empty) bool { return key == "all" })))
	t.Cleanup(site.Close)
	for _, protocol := range []connect.ClientOption{connect.WithGRPCWeb(), connect.WithProtoJSON()} {
		client := connect.NewClient[emptypb.Empty, depotv1.Amount](site.Client(), site.URL+depotv1.Stock_WatchTotal_FullMethodName, protocol)
		for key, want := range map[string]int64{"all": 7, "tea": 0} {
			request := connect.NewRequest(&emptypb.Empty{})
			request.Header().Set("Quern-Key", key)
			totals, err := client.CallServerStream(t.Context(), request)
			check(t, err)
			if totals.Receive() != (want > 0) || totals.Msg().GetUnits() != want {
				t.Errorf("%s has the total %v, %v; want %d", key, totals.Msg(), totals.Err(), want)
			}
		}
	}
}

func TestCheckout(t *testing.T) {
	t.Parallel()
	_, err := checkout{node: open(t, quern.Config{})}.Buy(t.Context(), &depotv1.BuyRequest{Id: "1", Product: "tea", Units: 1})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "SOLD_OUT") {
		t.Error(err)
	}
}

func TestHistoryShowsMessages(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, stockKind, NewRestockKind())
	_, err := depotv1.StockAt(w, "tea").Reorder(t.Context(), &depotv1.Amount{Units: 10})
	check(t, err)
	w.Settle()
	records, err := RestockMethods.History.Call(t.Context(), w, "tea/1", "")
	if err != nil || len(records) != 2 {
		t.Fatal(records, err)
	}
	for _, r := range records {
		if string(r.Result) != `{"units":"10"}` {
			t.Errorf("%s has the result %s", r.Name, r.Result)
		}
	}
}
