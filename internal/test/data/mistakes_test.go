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

func TestAReadCannotChangeItsGrain(t *testing.T) {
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
	ctx, n := t.Context(), testnode.New(t)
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
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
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

func TestAMessageWithAMistakeWaitsForTheFix(t *testing.T) {
	t.Parallel()
	tell, pay := grains.Write[string, int]("Payer", "Tell"), grains.Write[string, int]("Payer", "Pay")
	payers := func(forward grains.WriteMethod[string, int]) *grains.Kind {
		return grains.New("Payer",
			grains.OnWrite(tell, func(paid *int, t *grains.Turn, to string) (int, error) {
				if to != "" {
					pay.Send(t, "ann", to)
				}
				return *paid, nil
			}),
			grains.OnWrite(pay, func(paid *int, t *grains.Turn, to string) (int, error) {
				if to != "" {
					forward.Send(t, to, "")
				}
				*paid++
				return *paid, nil
			}))
	}
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Deploy(payers(pay.IdempotencyKey("ignored")))
		_, err := pay.Call(t.Context(), n, "ann", "bob")
		wantError(t, err, failure.HandlerFailed, "ignores IdempotencyKey")
		if _, err := tell.Call(t.Context(), n, "cat", "bob"); err != nil {
			t.Fatal(err)
		}
		for want := range 2 {
			bubble.Pass(6 * time.Minute)
			if paid, err := tell.Call(t.Context(), n, "bob", ""); paid != want || err != nil {
				t.Errorf("bob was paid %d times, %v; want %d", paid, err, want)
			}
			n.Deploy(payers(pay))
		}
	})
}

func TestATransactionRefusesUnknownMembers(t *testing.T) {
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
			id, json string
			want     error
		}{
			{"applied", known, nil},
			{"applied", unknown, nil}, // release 0.9.0 may have stored the result for this text
			{"", unknown, failure.InvalidField},
			{"corrected", unknown, failure.InvalidField},
			{"corrected", known, nil},
		} {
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

func TestFailingMessagesStayInOrder(t *testing.T) {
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
			broken             bool
			from, letter, want string
		}{
			{true, "ann", "!", ""},
			{true, "ann", "a", ""},
			{true, "bob", "b", "b"},
			{false, "ann", "c", "b!ac"},
		} {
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

func TestAFailingMessageStopsOnlyItsSender(t *testing.T) {
	t.Parallel()
	type hub struct{ Applied string }
	var (
		tell   = grains.Write[string, int]("Hub", "Tell")
		note   = grains.Write[rune, int]("Hub", "Note")
		show   = grains.Read[int, hub]("Hub", "Show")
		broken atomic.Bool
	)
	hubs := grains.New("Hub",
		grains.OnWrite(tell, func(_ *hub, t *grains.Turn, letters string) (int, error) {
			for _, letter := range letters {
				note.Send(t, "hub", letter)
			}
			return 0, nil
		}),
		grains.OnWrite(note, func(h *hub, _ *grains.SlowTurn, letter rune) (int, error) {
			if letter == '!' && broken.Load() {
				return 0, errors.New("planned")
			}
			h.Applied += string(letter)
			return 0, nil
		}),
		grains.OnRead(show, func(h *hub, _ *grains.View, _ int) (hub, error) { return *h, nil }))
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Env.Mail.Backlog, n.Env.Mail.Stuck = 4, 5*time.Minute
		n.Deploy(hubs)
		broken.Store(true)
		send := func(from, letters, applied string, want error) {
			t.Helper()
			_, err := tell.Call(t.Context(), n, from, letters)
			bubble.Pass(10 * time.Second)
			if at, unread := show.Call(t.Context(), n, "hub", 0); unread != nil || !errors.Is(err, want) || at.Applied != applied {
				t.Fatalf("%s sends %q: got %v, and %q was applied, %v", from, letters, err, at.Applied, unread)
			}
		}
		send("ann", "!", "", nil)
		send("ann", "123", "", nil)
		send("ann", "4", "", failure.Overloaded)
		send("bob", "b", "b", nil)
		n.Deploy(hubs)
		send("bob", "c", "bc", nil)
		send("ann", "5", "bc", failure.Overloaded)
		broken.Store(false)
		bubble.Pass(6 * time.Minute)
		send("ann", "abcdef", "bc!123abcdef", nil)
	})
}

func TestANodeAcceptsATimeThatEqualsNowByChance(t *testing.T) {
	t.Parallel()
	read := grains.Write[int, int]("Gauge", "Read")
	readings := grains.NewTable[time.Time, int]("Gauge", "readings")
	gauges := grains.New("Gauge", grains.OnWrite(read, func(_ *int, t *grains.Turn, millis int) (int, error) {
		readings.Put(t, t.Now().Truncate(time.Duration(millis)*time.Millisecond), 1)
		return 0, nil
	})).Keeps(readings)
	for _, millis := range []int{0, 2, 3, 10, 1000} {
		bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
			n.Deploy(gauges)
			bubble.Pass(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
			for i := range 24 {
				_, err := read.Call(t.Context(), n, "g", millis)
				if mistake := millis == 0 && i%2 == 1; (err != nil) != mistake {
					t.Errorf("truncated to %d ms: call %d got %v", millis, i, err)
				}
				bubble.Pass(time.Duration(i%2) * time.Millisecond)
			}
		})
	}
}

func TestANodeJudgesTheTimeOfEachPut(t *testing.T) {
	t.Parallel()
	read := grains.Write[time.Time, int]("Gauge", "Read")
	readings := grains.NewTable[time.Time, int]("Gauge", "readings")
	gauges := grains.New("Gauge", grains.OnWrite(read, func(calls *int, t *grains.Turn, at time.Time) (int, error) {
		if now := t.Now(); at.IsZero() {
			at = now
		}
		readings.Put(t, at, 1)
		*calls++
		return *calls, nil
	})).Keeps(readings)
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Deploy(gauges)
		bubble.Pass(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + time.Millisecond)))
		for i, at := range []time.Time{time.Now(), time.Now(), time.Now().Add(-time.Hour)} {
			if calls, err := read.Call(t.Context(), n, "g", at); calls != i+1 || err != nil {
				t.Errorf("call %d got %d, %v", i+1, calls, err)
			}
		}
		if _, err := read.Call(t.Context(), n, "g", time.Time{}); err == nil {
			t.Error("a key with the turn's time has replaced an entry")
		}
	})
}

func TestAGrainWithOnlyEntriesEndsWithTheirExpiry(t *testing.T) {
	t.Parallel()
	var (
		do      = grains.Write[rune, int]("Visitor", "Do")
		hits    = grains.NewTable[time.Time, int]("Visitor", "hits").KeepFor(time.Minute)
		log     = grains.NewFeed[int]("Visitor", "log").KeepFor(3 * time.Minute)
		lasting = grains.NewTable[int, int]("Visitor", "lasting")
	)
	visitors := grains.New("Visitor", grains.OnWrite(do, func(state *int, t *grains.Turn, what rune) (int, error) {
		switch what {
		case 'h':
			hits.Put(t, t.Now(), 1)
		case 'l':
			log.Append(t, 1)
		case 'p':
			lasting.Put(t, 1, 1)
		default:
			*state = int(what - '0')
		}
		return 0, nil
	})).Keeps(hits, log, lasting)
	for _, restart := range []bool{false, true} {
		bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
			n.Deploy(visitors)
			const all = "10h h h1 h10 hl hp" // each key lists its calls
			for key := range strings.FieldsSeq(all) {
				for _, what := range key {
					if _, err := do.Call(t.Context(), n, key, what); err != nil {
						t.Fatal(err)
					}
				}
			}
			for _, want := range []string{all, "10h h1 h10 hl hp", "10h h1 h10 hp"} {
				if restart {
					n.Deploy(visitors)
				}
				keys, err := keysOf(grains.All[int](t.Context(), n, "Visitor", grains.Range[string]{}))
				if keys != want || err != nil {
					t.Fatalf("got %v, %v, want %s", keys, err, want)
				}
				bubble.Pass(2 * time.Minute)
			}
		})
	}
}

func TestAnEntryMakesAGrainExist(t *testing.T) {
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
		for _, tt := range []struct{ key, what, want string }{
			{"b", "append", "b"},
			{"c", "nothing", "b"},
			{"a", "put", "a b"},
			{"a", "delete", "b"},
			{"c", "delete", "b"},
		} {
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

func TestANodeRequiresEnforce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Config.Access = filepath.Join(t.TempDir(), "access.yaml")
		for enforce, refused := range map[string]bool{"": true, "enforce: false\n": false} {
			if err := os.WriteFile(n.Config.Access, []byte(enforce+"users:\n  anonymous:\n    rights: [metrics]\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			err := n.TryDeploy()
			if (err != nil) != refused || (err != nil && !strings.Contains(err.Error(), "enforce is missing")) {
				t.Errorf("%q: got %v", enforce, err)
			}
		}
	})
}
