package data_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func newStrictNode(t *testing.T) *testnode.Rig {
	t.Helper()
	n := testnode.New(t)
	n.Config.Strict = true
	return n
}

func TestAStrictReadCannotChangeItsGrain(t *testing.T) {
	t.Parallel()
	type list struct{ Words []string }
	bubble.Subtest(t, "struct", func(t *testing.T) {
		testSortingReads(t, func(s *list) *[]string { return &s.Words })
	})
	bubble.Subtest(t, "proto3", func(t *testing.T) {
		testSortingReads(t, func(s *quernv1.ClusterNode) *[]string { return &s.Kinds })
	})
	bubble.Subtest(t, "proto2", func(t *testing.T) {
		testSortingReads(t, func(s *descriptorpb.FileDescriptorProto) *[]string { return &s.Dependency })
	})
}

// testSortingReads runs all sorts of reads that sort the words of a state in place.
func testSortingReads[S any](t *testing.T, words func(*S) *[]string) {
	var (
		add    = grains.Write[[]string, []string]("List", "Add")
		sorted = grains.Read[string, []string]("List", "Sorted")
		rule   = grains.Read[struct{}, []string]("List", "Rule")
		query  = grains.Read[string, []string]("List", "Query")
		rows   = grains.NewTable[int, []string]("List", "rows")
		byWord = grains.NewIndex[S, string]("List", "words")
	)
	sort := func(s *S) []string {
		slices.Sort(*words(s))
		return *words(s)
	}
	lists := grains.New("List",
		grains.OnWrite(add, func(s *S, t *grains.Turn, more []string) ([]string, error) {
			*words(s) = append(*words(s), more...)
			rows.Put(t, 1, more)
			return *words(s), nil
		}),
		grains.OnRead(sorted, func(s *S, t *grains.View, then string) ([]string, error) {
			sort(s)
			switch then {
			case "miss":
				rows.Get(t, 1)
			case "refuse":
				return nil, failure.Refusal("NO")
			case "panic":
				panic("planned")
			}
			return *words(s), nil
		}),
		grains.OnRead(rule, func(s *S, _ *grains.View, _ struct{}) ([]string, error) { return sort(s), nil }),
		grains.OnQuery(query, func(s *S, _ *grains.Query, _ string) ([]string, error) { return sort(s), nil }),
		grains.OnIndex(byWord, sort),
	).Keeps(rows)
	ctx, n := t.Context(), newStrictNode(t)
	n.Deploy(lists)
	if _, err := add.Call(ctx, n, "k", []string{"b", "a"}); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		read func() ([]string, error)
		want error
	}{
		{"call", func() ([]string, error) { return sorted.Call(ctx, n, "k", "") }, nil},
		{"refusal", func() ([]string, error) { return sorted.Call(ctx, n, "k", "refuse") }, failure.Refused},
		{"panic", func() ([]string, error) { return sorted.Call(ctx, n, "k", "panic") }, failure.HandlerFailed},
		{"query method", func() ([]string, error) { return query.Call(ctx, n, "k", "") }, nil},
		{"miss", func() ([]string, error) {
			n.Deploy(lists)
			return sorted.Call(ctx, n, "k", "miss")
		}, nil},
		{"watch", func() (reply []string, err error) {
			for reply, err = range sorted.Watch(ctx, n, "k", "") {
				break
			}
			return reply, err
		}, nil},
		{"transaction", func() ([]string, error) {
			txn := handles.NewTxn(n, "k")
			reply := sorted.In(txn, "k", "")
			add.In(txn, "k", []string{"c"})
			_ = txn.Commit(ctx) // the reply has its error
			return reply.Value()
		}, nil},
		{"rule", func() (reply []string, _ error) {
			admits := grains.AskCalled(rule, func(got []string) bool {
				reply = got
				return len(got) > 0
			})
			request := httptest.NewRequestWithContext(grains.WithUser(ctx, "ann"), http.MethodPost, "/List/Query?key=k", strings.NewReader(`""`))
			request.Header.Set("Content-Type", "application/json")
			n.Web([]grains.Route{admits.Allow(query)}).ServeHTTP(httptest.NewRecorder(), request)
			return reply, nil
		}, nil},
	} {
		reply, err := tt.read()
		if !errors.Is(err, tt.want) || (err == nil && (len(reply) < 2 || !slices.IsSorted(reply))) {
			t.Errorf("%s: got %v, %v, want the sorted words or %v", tt.name, reply, err, tt.want)
		}
		state, err := add.Call(ctx, n, "k", nil)
		if err != nil || state[0] != "b" {
			t.Fatalf("%s: the state is now %v, %v", tt.name, state, err)
		}
	}
}

func TestAnIndexFunctionDoesNotSeeTheChangeOfAnother(t *testing.T) {
	t.Parallel()
	type list struct{ Words []string }
	var (
		fill   = grains.Write[[]string, struct{}]("List", "Fill")
		byWord = grains.NewIndex[list, string]("List", "any")
		byHead = grains.NewIndex[list, string]("List", "first")
	)
	bubble.Run(t, newStrictNode, func(t *testing.T, n *testnode.Rig) {
		n.Deploy(grains.New("List",
			grains.OnWrite(fill, func(l *list, _ *grains.Turn, words []string) (struct{}, error) {
				l.Words = words
				return struct{}{}, nil
			}),
			grains.OnIndex(byWord, func(l *list) []string {
				slices.Sort(l.Words)
				return l.Words
			}),
			grains.OnIndex(byHead, func(l *list) []string { return l.Words[:1] }),
		))
		if _, err := fill.Call(t.Context(), n, "k", []string{"b", "a"}); err != nil {
			t.Fatal(err)
		}
		if count, err := byHead.Where("", "=", "b").Count(t.Context(), n); count != 1 || err != nil {
			t.Errorf("%d lists begin with b, %v; want 1", count, err)
		}
	})
}

func TestAStrictNodeFailsAProbableMistake(t *testing.T) {
	t.Parallel()
	pay := grains.Write[string, int]("Payer", "Pay")
	payers := grains.New("Payer", grains.OnWrite(pay, func(paid *int, t *grains.Turn, to string) (int, error) {
		if to != "" {
			pay.IdempotencyKey("ignored").Send(t, to, "")
		}
		*paid++
		return *paid, nil
	}))
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		for _, strict := range []bool{false, true} {
			n.Config.Strict = strict
			n.Deploy(payers)
			paid, err := pay.IdempotencyKey("first").Call(t.Context(), n, "ann", "bob")
			if paid != 1 || err != nil {
				t.Errorf("strict is %t: got %d, %v, want the first result", strict, paid, err)
			}
		}
		_, err := pay.Call(t.Context(), n, "ann", "bob")
		if !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), "ignores IdempotencyKey") {
			t.Errorf("got %v", err)
		}
	})
}

func TestAStrictTransactionRefusesUnknownMembers(t *testing.T) {
	t.Parallel()
	type payment struct{ Cents int }
	pay := grains.Write[payment, int]("Payee", "Pay")
	payees := grains.New("Payee", grains.OnWrite(pay, func(cents *int, _ *grains.Turn, p payment) (int, error) {
		*cents += p.Cents
		return *cents, nil
	}))
	const unknown, known = `{"Cents":1,"DryRun":true}`, `{"Cents":1}`
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		for _, tt := range []struct {
			strict   bool
			id, json string
			want     error
		}{
			{false, "applied", unknown, nil},
			{true, "applied", unknown, nil},
			{true, "", unknown, failure.InvalidField},
			{true, "corrected", unknown, failure.InvalidField},
			{true, "corrected", known, nil},
		} {
			n.Config.Strict = tt.strict
			n.Deploy(payees)
			call := &quernv1.TransactionOperation_Call{Call: &quernv1.TransactionCall{Kind: "Payee", Key: "ann", Method: "Pay", Json: tt.json}}
			request := &quernv1.TransactionServiceCommitRequest{Key: "home", IdempotencyKey: tt.id, Operations: []*quernv1.TransactionOperation{{Operation: call}}}
			err := n.Invoke(t.Context(), &handles.Operation{
				Method: handles.TransactionCommit, Key: "home", IdempotencyKey: tt.id, Request: request, Reply: new(quernv1.TransactionServiceCommitResponse),
			})
			if !errors.Is(err, tt.want) {
				t.Errorf("%+v: got %v", tt, err)
			}
		}
		cents, err := pay.Call(t.Context(), n, "ann", payment{})
		if cents != 2 || err != nil {
			t.Errorf("got %d cents, %v, want 2", cents, err)
		}
	})
}

func TestAStrictNodeKeepsFailingMessagesInOrder(t *testing.T) {
	t.Parallel()
	var (
		tell   = grains.Write[string, string]("Log", "Tell")
		note   = grains.Write[string, string]("Log", "Note")
		broken atomic.Bool
	)
	logs := grains.New("Log",
		grains.OnWrite(tell, func(_ *string, t *grains.Turn, letter string) (string, error) {
			note.Send(t, "log", letter)
			return "", nil
		}),
		grains.OnWrite(note, func(text *string, _ *grains.Turn, letter string) (string, error) {
			if letter == "!" && broken.Load() {
				return "", errors.New("planned")
			}
			*text += letter
			return *text, nil
		}))
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Env.Mail.FirstRetry = time.Millisecond
		for _, tt := range []struct {
			strict, broken     bool
			from, letter, want string
		}{
			{false, true, "ann", "!", ""},
			{false, true, "ann", "a", "a"},
			{true, true, "ann", "b", "a"},
			{true, true, "bob", "c", "ac"},
			{true, false, "ann", "d", "ac!bd"},
		} {
			n.Config.Strict = tt.strict
			n.Deploy(logs)
			broken.Store(tt.broken)
			if _, err := tell.Call(t.Context(), n, tt.from, tt.letter); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(6 * time.Minute)
			got, err := note.Call(t.Context(), n, "log", "")
			if got != tt.want || err != nil {
				t.Fatalf("%+v: got %q, %v", tt, got, err)
			}
		}
	})
}

func TestAnEntryMakesAStrictGrainExist(t *testing.T) {
	t.Parallel()
	var (
		do    = grains.Write[string, int]("Box", "Do")
		table = grains.NewTable[int, int]("Box", "table")
		feed  = grains.NewFeed[int]("Box", "feed")
	)
	boxes := grains.New("Box", grains.OnWrite(do, func(_ *struct{}, t *grains.Turn, what string) (int, error) {
		switch what {
		case "put":
			table.Put(t, 1, 1)
		case "append":
			feed.Append(t, 1)
		case "delete":
			feed.Append(t, 1)
			t.Delete()
		}
		return 0, nil
	})).Keeps(table, feed)
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		for _, tt := range []struct {
			strict          bool
			key, what, want string
		}{
			{false, "a", "put", ""},
			{true, "b", "append", "b"},
			{true, "c", "nothing", "b"},
			{true, "a", "put", "a b"},
			{false, "a", "put", "a b"},
			{true, "a", "delete", "b"},
			{true, "c", "delete", "b"},
		} {
			n.Config.Strict = tt.strict
			n.Deploy(boxes)
			if _, err := do.Call(t.Context(), n, tt.key, tt.what); err != nil {
				t.Fatal(err)
			}
			keys, err := keysOf(grains.All[struct{}](t.Context(), n, "Box", grains.Range[string]{}))
			if keys != tt.want || err != nil {
				t.Fatalf("%+v: got %v, %v", tt, keys, err)
			}
		}
	})
}

func TestAStrictNodeRequiresEnforce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Config.Access = filepath.Join(t.TempDir(), "access.yaml")
		for _, tt := range []struct {
			strict, refused bool
			enforce         string
		}{{}, {strict: true, refused: true}, {strict: true, enforce: "enforce: false\n"}} {
			if err := os.WriteFile(n.Config.Access, []byte(tt.enforce+"users:\n  anonymous:\n    rights: [metrics]\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			n.Config.Strict = tt.strict
			err := n.TryDeploy()
			if (err != nil) != tt.refused || (err != nil && !strings.Contains(err.Error(), "enforce is missing")) {
				t.Errorf("%+v: got %v", tt, err)
			}
		}
	})
}
