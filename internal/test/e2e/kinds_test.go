//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// An account is a kind whose state is a Go struct.
type account struct{ Balance int64 }

const noFunds = failure.Refusal("NO_FUNDS")

var (
	deposit  = grains.Write[int64, int64]("Account", "Deposit")
	withdraw = grains.Write[int64, int64]("Account", "Withdraw")
	balance  = grains.Read[struct{}, int64]("Account", "Balance")
	fail     = grains.Write[string, string]("Account", "Fail")
	topUp    = grains.Write[int64, int64]("Account", "TopUp")
)

func (a *account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	a.Balance += cents
	return a.Balance, nil
}

func (a *account) TopUp(_ *grains.SlowTurn, cents int64) (int64, error) {
	a.Balance += cents
	return a.Balance, nil
}

func (a *account) Withdraw(_ *grains.Turn, cents int64) (int64, error) {
	a.Balance -= cents
	if a.Balance < 0 {
		return 0, noFunds.Refuse("%d cents are missing", -a.Balance).With("missing", "some")
	}
	return a.Balance, nil
}

func (a *account) Read(*grains.View, struct{}) (int64, error) { return a.Balance, nil }

func (a *account) Fail(_ *grains.Turn, how string) (string, error) {
	a.Balance = -1
	if how == "panic" {
		panic("secret")
	}
	return "", errors.New(how)
}

func accounts() *grains.Kind {
	return grains.New("Account", grains.OnWrite(deposit, (*account).Deposit), grains.OnWrite(withdraw, (*account).Withdraw),
		grains.OnRead(balance, (*account).Read), grains.OnWrite(fail, (*account).Fail), grains.OnWrite(topUp, (*account).TopUp))
}

// These are the methods of test.Tally, a kind whose state, requests and replies are protobuf
// messages.
var (
	count = grains.Write[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.Tally", "Count")
	jump  = grains.Write[*quernv1.StreamOrigin, *quernv1.StreamOrigin]("test.Tally", "Jump")
	look  = grains.Read[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.Tally", "Look")
)

func tallies() *grains.Kind {
	return grains.New("test.Tally",
		grains.OnWrite(count, func(s *quernv1.StreamOrigin, _ *grains.Turn, in *quernv1.CounterEvent) (*quernv1.CounterEvent, error) {
			s.Epoch += uint64(in.GetValue())
			return &quernv1.CounterEvent{Value: int64(s.GetEpoch())}, nil
		}),
		grains.OnWrite(jump, func(s *quernv1.StreamOrigin, _ *grains.Turn, in *quernv1.StreamOrigin) (*quernv1.StreamOrigin, error) {
			s.Epoch += in.GetEpoch()
			return &quernv1.StreamOrigin{Epoch: s.GetEpoch()}, nil
		}),
		grains.OnRead(look, func(s *quernv1.StreamOrigin, _ *grains.View, _ *quernv1.CounterEvent) (*quernv1.CounterEvent, error) {
			return &quernv1.CounterEvent{Value: int64(s.GetEpoch())}, nil
		}))
}

// TestOwnKinds calls user-defined kinds in process and over the network, and checks that their
// states survive a restart.
func TestOwnKinds(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for round := range int64(2) {
		node, err := quern.Open(t.Context(), quern.Config{
			DataDir: dir, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{accounts(), tallies()},
		})
		if err != nil {
			t.Fatal(err)
		}
		remote, err := client.Dial(t.Context(), node.GRPCAddr())
		if err != nil {
			t.Fatal(err)
		}
		for name, to := range map[string]handles.Invoker{"node": node, "client": remote} {
			useKinds(t, to, name, round)
		}
		postToKinds(t, node.HTTPAddr(), 100*(round+1))
		stubsOfKinds(t, node.GRPCAddr(), 5*(round+1))
		remote.Close()
		if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
}

func useKinds(t *testing.T, to handles.Invoker, key string, round int64) {
	t.Helper()
	ctx := t.Context()
	want := func(what string, got, want int64, err error) {
		t.Helper()
		if err != nil || got != want {
			t.Errorf("%s of %s: %d, %v; want %d", what, key, got, err, want)
		}
	}
	n, err := deposit.Call(ctx, to, key, 100)
	want("deposit", n, 100*(round+1), err)
	for range 2 {
		n, err = deposit.IdempotencyKey("first").Call(ctx, to, key+"/once", 7)
		want("deposit once", n, 7, err)
	}
	for range 2 {
		_, err = withdraw.IdempotencyKey("much").Call(ctx, to, key, 1000)
		var refused *failure.Error
		if !errors.Is(err, noFunds) || !errors.As(err, &refused) || refused.Details()["missing"] != "some" {
			t.Errorf("withdraw of %s: %v", key, err)
		}
	}
	for _, how := range []string{"no luck", "panic"} {
		if _, err = fail.Call(ctx, to, key, how); !errors.Is(err, failure.HandlerFailed) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s of %s: %v", how, key, err)
		}
	}
	n, err = balance.Call(ctx, to, key, struct{}{})
	want("balance", n, 100*(round+1), err)
	told, err := count.Call(ctx, to, key, &quernv1.CounterEvent{Value: 5})
	want("count", told.GetValue(), 5*(round+1), err)
	told, err = look.Call(ctx, to, key, nil)
	want("look", told.GetValue(), 5*(round+1), err)
}

// postToKinds makes HTTP calls, as curl would, to a kind whose state is a Go struct. The grains
// must be in the states in which the function useKinds left them.
func postToKinds(t *testing.T, addr string, balance int64) {
	t.Helper()
	for _, call := range []struct {
		path, body, once string
		code             int
		want             string
	}{
		{"/Account/Balance?key=node", "{}", "", 200, fmt.Sprint(balance)},
		{"/Account/Deposit?key=node", " 0 ", "posted", 200, fmt.Sprint(balance)},
		{"/Account/Deposit?key=node", "0", "posted", 200, fmt.Sprint(balance)},
		{"/Account/Deposit?key=node", "1", "posted", 400, "ID_REUSED"},
		{"/Account/Withdraw?key=node", "1000", "", 400, "NO_FUNDS"},
		{"/Account/Deposit?key=node", `"ten"`, "", 400, "INVALID_FIELD"},
		{"/Account/Deposit", "1", "", 400, "missing grain key: set the header or gRPC metadata quern-key, or add ?key= to the URL"},
		{"/Account/Deposit?key=a&key=b", "1", "", 400, "has 2 grain keys"},
		{"/Account/Steal?key=a", "1", "", 501, "Account has no method Steal; it has Deposit, Withdraw, Balance, Fail"},
		{"/Acount/Deposit?key=a", "1", "", 501, "does not serve kind Acount (it serves"},
		{"/Account/$state?key=node", "", "", 200, fmt.Sprintf(`{"Balance":%d}`, balance)},
		{"/nothing", "1", "", 404, ""},
		{"/debug/pprof", "1", "", 404, ""},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+call.path, strings.NewReader(call.body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/json")
		if call.once != "" {
			r.Header.Set("Idempotency-Key", fmt.Sprint(call.once, balance))
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		if err != nil || answer.StatusCode != call.code || !strings.Contains(string(text)+fmt.Sprint(answer.Header), call.want) {
			t.Errorf("POST %s %s: %d %s %v %v, want %d %s", call.path, call.body, answer.StatusCode, text, answer.Header, err, call.code, call.want)
		}
	}
}

// stubsOfKinds calls a protobuf kind as its generated gRPC stubs would.
func stubsOfKinds(t *testing.T, addr string, count int64) {
	t.Helper()
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	call := func(method string, value int64, header ...string) (int64, error) {
		out := new(quernv1.CounterEvent)
		ctx := metadata.AppendToOutgoingContext(t.Context(), header...)
		err := conn.Invoke(ctx, "/test.Tally/"+method, &quernv1.CounterEvent{Value: value}, out)
		return out.GetValue(), err
	}
	for _, key := range []string{"quern-key", "quern-key-bin"} {
		if n, err := call("Look", 0, key, "node"); err != nil || n != count {
			t.Errorf("Look by %s: %d, %v; want %d", key, n, err, count)
		}
		if n, err := call("Count", 3, key, "größe", "idempotency-key", "once"); key == "quern-key-bin" && (err != nil || n != 3) {
			t.Errorf("Count by %s: %d, %v", key, n, err)
		}
	}
	for want, header := range map[string][]string{"INVALID_KEY": nil, "UNKNOWN_METHOD": {"quern-key", "a"}} {
		_, err := call("Steal", 0, header...)
		if e, ok := wire.FromStatus(status.Convert(err)); !ok || e.Reason.String() != want {
			t.Errorf("a call with %q: %v, want %s", header, err, want)
		}
	}
}

// TestErrorsOfHandlers checks how a handler's error reaches the caller, in process and over the
// network. A nil *failure.Error means success, and a refusal is recognized even if it is
// wrapped in another error.
func TestErrorsOfHandlers(t *testing.T) {
	t.Parallel()
	var none *failure.Error
	texts := grains.Write[string, string]("Answer", "Text")
	lists := grains.Write[[]string, []string]("Answer", "List")
	answer := func(how string) error {
		return map[string]error{"nil": none, "bare": noFunds, "wrapped": fmt.Errorf("pay: %w", noFunds), "told": fmt.Errorf("pay: %w", noFunds.Refuse("no"))}[how]
	}
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{grains.New("Answer",
		grains.OnWrite(texts, func(_ *account, _ *grains.Turn, how string) (string, error) { return how, answer(how) }),
		grains.OnWrite(lists, func(_ *account, _ *grains.Turn, how []string) ([]string, error) { return how, answer(how[0]) }),
	)}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.WithoutCancel(t.Context()))
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()
	for name, to := range map[string]handles.Invoker{"node": node, "client": remote} {
		for how, want := range map[string]string{
			"nil": "", "bare": "quern: NO_FUNDS",
			"wrapped": "quern: NO_FUNDS: pay: quern: NO_FUNDS",
			"told":    "quern: NO_FUNDS: no",
		} {
			text, err := texts.Call(t.Context(), to, "k", how)
			list, listErr := lists.Call(t.Context(), to, "k", []string{how})
			for _, err := range []error{err, listErr} {
				if want == "" && (err != nil || text != how || len(list) != 1) || want != "" && (err == nil || !strings.HasSuffix(err.Error(), want)) ||
					errors.Is(err, noFunds) != (how != "nil") {
					t.Errorf("%s by %s: %q, %q, %v; want %q", how, name, text, list, err, want)
				}
			}
		}
	}
}
