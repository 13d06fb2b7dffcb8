package actors_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A till is a user's grain whose handler has every kind of effect before it succeeds or fails.
type till struct{ Sum int }

// A sale is a request to a till.
type sale struct {
	Key    string
	Amount int
	Sends  bool
	Ending string // "refuse", "panic", or empty
}

var (
	tillSell  = grains.Write[sale, int]("Till", "Sell")
	tillSum   = grains.Read[sale, int]("Till", "Sum")
	echoAdd   = grains.Write[*quernv1.Guard, *quernv1.Guard]("Echo", "Add")
	tillSales = grains.NewTable[int, int]("Till", "sales")
	tillBySum = grains.NewIndex[till, int]("Till", "bySum")
)

func (s *till) sell(t *grains.Turn, in sale) (int, error) {
	s.Sum += in.Amount
	if in.Amount%2 == 0 { // a stored result then belongs to its user
		s.Sum += len(t.Caller().User)
	}
	tillSales.Put(t, in.Amount, in.Amount)
	switch {
	case in.Sends && in.Amount == 8:
		tillSell.Send(t, "{x}total", sale{Amount: in.Amount}, grains.After(time.Second/2))
	case in.Sends:
		tillSell.Send(t, "{x}total", sale{Amount: in.Amount})
	}
	switch in.Ending {
	case "refuse":
		return 0, failure.Refusal("CLOSED").Refuse("refused at %d", s.Sum)
	case "panic":
		panic("a defect")
	}
	return s.Sum, nil
}

func withTills(tb testing.TB) func(*actors.Config) {
	tb.Helper()
	kinds, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{grains.New("Till",
		grains.OnWrite(tillSell, (*till).sell),
		grains.OnRead(tillSum, func(s *till, _ *grains.View, _ sale) (int, error) { return s.Sum, nil }),
		grains.OnIndex(tillBySum, func(s *till) []int { return []int{s.Sum} }),
		grains.OnRefusal(tillSell, func(*till, *grains.Turn, grains.Refused[sale]) error { return nil }),
	).Keeps(tillSales), grains.New("Echo",
		grains.OnWrite(echoAdd, func(s *quernv1.Guard, _ *grains.Turn, in *quernv1.Guard) (*quernv1.Guard, error) {
			s.Token += in.GetToken()
			return in, nil
		}),
	)})
	if err != nil {
		tb.Fatal(err)
	}
	return func(c *actors.Config) {
		c.Kinds = append(c.Kinds, kinds...)
		c.Logger = slog.New(slog.DiscardHandler)
	}
}

// commandGrain returns a write to a user's grain, and the write's GrainCommand.
func commandGrain(kind, method, key string, in any) (*command, *quernv1.GrainCommand) {
	request, err := json.Marshal(in)
	if err != nil {
		panic(err)
	}
	q := &quernv1.GrainCommand{Kind: kind, Method: method, Key: key, Request: request, Encoding: quernv1.Encoding_ENCODING_JSON}
	return &command{method: invoke.GrainWrite, key: key, request: q, reply: new(quernv1.GrainReply)}, q
}

func randomSale(random *rand.Rand, key string, endings ...string) sale {
	return sale{Key: key, Amount: random.IntN(9), Sends: random.IntN(3) == 0, Ending: endings[random.IntN(len(endings))]}
}

// randomCommand returns a command for a key. The idempotency key id may be empty.
func randomCommand(random *rand.Rand, key, id string) *command {
	var guard *quernv1.Guard
	if random.IntN(6) == 0 {
		guard = &quernv1.Guard{Lock: "lock", Token: 1 + random.Uint64N(3)}
	}
	switch random.IntN(12) {
	case 0:
		return commandGet(key)
	case 1:
		q := &quernv1.CounterServiceExpireRequest{Key: key, IdempotencyKey: id, Ttl: durationpb.New(time.Millisecond)}
		return &command{method: invoke.CounterExpire, key: key, request: q, reply: new(quernv1.CounterServiceExpireResponse)}
	case 2, 3:
		c := commandAdd(key, 0)
		c.request = &quernv1.CounterServiceAddRequest{Key: key, IdempotencyKey: id, Guard: guard, Delta: new(random.Int64N(9)), Max: new(int64(12))}
		return c
	case 4:
		return commandRogue(key, []int64{0, 1, deltaPanics, deltaRefused}[random.IntN(4)])
	case 5:
		c, _ := commandGrain("Till", []string{"Sum", "Sell"}[random.IntN(2)], key, sale{Amount: 1})
		c.method = invoke.GrainRead // which must refuse Sell
		return c
	case 6: // the reply may be empty, have a length of two bytes, or be too large
		in := &quernv1.Guard{Lock: strings.Repeat("x", []int{0, 0, 200, grains.MaxReplyBytes}[random.IntN(4)]), Token: random.Uint64N(2)}
		if random.IntN(3) == 0 {
			c, _ := commandGrain("Echo", "Add", key, in) // as JSON
			return c
		}
		return commandOf("Echo", "Add", key, in)
	case 7:
		in := []any{"no sale", map[string]int{"Amount": 1, "Unknown": 1}, json.RawMessage(`{"Amount":2.0}`)}[random.IntN(3)]
		c, q := commandGrain("Till", []string{"Sell", "Sell", "Unknown", invoke.GrainState}[random.IntN(4)], key, in)
		q.IdempotencyKey, q.Strict = id, random.IntN(2) == 0
		return c
	default:
		c, q := commandGrain("Till", "Sell", key, randomSale(random, key, "", "", "refuse", "panic"))
		q.IdempotencyKey = id
		q.Guard = guard
		if id != "" && random.IntN(4) == 0 { // from a superseded attempt of a task
			q.Callers = []*quernv1.GrainCaller{{Kind: "Till", Key: key, Task: 1, Attempt: 1}, {Id: "slow"}}
		}
		return c
	}
}

func randomCaller(random *rand.Rand) *callinfo.Info {
	return []*callinfo.Info{nil, {User: "ann"}, {User: "bert", Personal: true}}[random.IntN(3)]
}

// openTills gives each till its table. A new table takes the shard's next number, which depends on the
// order of the turns. So does an index that becomes complete.
func openTills(t *testing.T, r *rig) {
	t.Helper()
	pass(time.Second)
	for _, key := range []string{"0", "1", "2", "3", "total"} {
		if _, err := tillSell.Call(t.Context(), r, "{x}"+key, sale{}); err != nil {
			t.Fatal(err)
		}
	}
}

// recordLines returns the records of the shard of {x} that begin with prefix, once the shard is idle.
// It leaves the session's ID out of the keys, because the ID is random.
func recordLines(t *testing.T, r *rig, prefix, session string) (lines []string) {
	t.Helper()
	synctest.Wait()
	err := r.store.Scan(t.Context(), r.shardOf("{x}"), []byte(prefix), []byte(prefix+"\xff"), func(key, value []byte) bool {
		lines = append(lines, fmt.Sprintf("record %q: %q", strings.ReplaceAll(string(key), session, ""), value))
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func wantSameLines(t *testing.T, got, want []string) {
	t.Helper()
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("line %d:\n got %s\nwant %s", i, got[i], want[i])
		}
	}
	if !slices.ContainsFunc(want, func(line string) bool { return strings.HasPrefix(line, "record ") }) {
		t.Fatal("no records were compared")
	}
	if len(got) != len(want) {
		t.Fatalf("got %d lines, want %d", len(got), len(want))
	}
}

// driveCommands runs random commands, and returns their results followed by the stored records.
// The commands of a batch have different keys, because a command that leaves its batch runs later.
func driveCommands(t *testing.T, way string, seed uint64, batched bool) (lines []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &batcher{rig: newRig(t, ways[way](), withRogue, withTills(t)), queued: isQueued(way)}
		random := rand.New(rand.NewPCG(seed, 0))
		openTills(t, b.rig)
		session := b.mustOpen(t, "{x}")
		const keys = 4
		stayed := false
		for round := range uint64(150) {
			var in invoke.Session
			var id string
			switch random.IntN(3) {
			case 0:
				in = invoke.Session{ID: session, Number: 1 + round*keys}
			case 1:
				id = strconv.Itoa(random.IntN(100))
			}
			var all []*command
			for _, key := range random.Perm(keys) {
				c := randomCommand(random, "{x}"+strconv.Itoa(key), id)
				c.info = randomCaller(random)
				all = append(all, c)
			}
			for range 1 + random.IntN(2) { // the second time is a retry
				if !batched {
					b.singles(in, all...)
				} else if err := b.run(in, all...); err != nil {
					t.Fatal(err)
				}
				for _, c := range all {
					lines = append(lines, fmt.Sprintf("%s {%v}: {%v}, %v", c.method.Procedure, c.request, c.reply, c.err))
				}
				stayed = stayed || slices.ContainsFunc(all, func(c *command) bool { return !c.left })
				pass(time.Millisecond)
			}
			if b.store.Info().Durable { // a later write would hide a change that was not committed
				lines = append(lines, recordLines(t, b.rig, string(actors.StateKey("counter", "")), "")...)
				lines = append(lines, recordLines(t, b.rig, string(actors.StateKey("Till", "")), "")...)
			}
		}
		if stayed != batched {
			t.Errorf("commands ran in batches: %t, want %t", stayed, batched)
		}
		pass(time.Minute)
		lines = append(lines, recordLines(t, b.rig, "", session)...)
	})
	return lines
}

// TestBatchesEqualSingleCalls checks that the same operations give the same replies and the same
// records, whether they run in batches or alone.
func TestBatchesEqualSingleCalls(t *testing.T) {
	t.Parallel()
	for way := range ways {
		for seed := range seeds.Each(t, tier.Size(1, 10)) {
			t.Run(fmt.Sprintf("%s/%d", way, seed), func(t *testing.T) {
				t.Parallel()
				wantSameLines(t, driveCommands(t, way, seed, true), driveCommands(t, way, seed, false))
			})
		}
	}
}

// asStep returns a transaction whose only step is a command, or nil if the command cannot be a step. Its
// key has the given prefix.
func asStep(c *command, home string) *command {
	step := new(quernv1.TransactionOperation)
	txn := &quernv1.TransactionServiceCommitRequest{Key: home + c.key, Operations: []*quernv1.TransactionOperation{step}}
	switch q := proto.Clone(c.request).(type) {
	case *quernv1.CounterServiceGetRequest:
		step.Operation = &quernv1.TransactionOperation_CounterGet{CounterGet: q}
	case *quernv1.CounterServiceExpireRequest:
		txn.IdempotencyKey, q.IdempotencyKey = q.GetIdempotencyKey(), ""
		step.Operation = &quernv1.TransactionOperation_CounterExpire{CounterExpire: q}
	case *quernv1.CounterServiceAddRequest:
		if c.method != invoke.CounterAdd { // a rogue
			return nil
		}
		txn.IdempotencyKey, q.IdempotencyKey = q.GetIdempotencyKey(), ""
		step.Operation = &quernv1.TransactionOperation_CounterAdd{CounterAdd: q}
	case *quernv1.GrainCommand:
		if q.GetMethod() == invoke.GrainState {
			return nil
		}
		call := &quernv1.TransactionCall{
			Kind: q.GetKind(), Key: q.GetKey(), Method: q.GetMethod(),
			ReadOnly: !c.method.Write, Guard: q.GetGuard(), Strict: q.GetStrict(),
		}
		if q.GetEncoding() == quernv1.Encoding_ENCODING_JSON {
			call.Json = string(q.GetRequest())
		} else {
			call.Request = append([]byte{}, q.GetRequest()...)
		}
		txn.IdempotencyKey = q.GetIdempotencyKey()
		txn.Callers = q.GetCallers()
		step.Operation = &quernv1.TransactionOperation_Call{Call: call}
	}
	reply := new(quernv1.TransactionServiceCommitResponse)
	return &command{method: handles.TransactionCommit, key: txn.GetKey(), request: txn, reply: reply, info: c.info}
}

// outcome describes the result of a command or of its transaction, in the same words for both.
func (c *command) outcome() string {
	if c.err != nil {
		return strings.Replace(c.err.Error(), "operations[0]: ", "", 1)
	}
	switch reply := c.reply.(type) {
	case *quernv1.GrainReply:
		return string(reply.GetReply())
	case *quernv1.TransactionServiceCommitResponse:
		result := reply.GetResults()[0].ProtoReflect()
		if call := reply.GetResults()[0].GetCall(); call != nil {
			return call.GetJson() + string(call.GetReply())
		}
		return fmt.Sprint(result.Get(result.WhichOneof(result.Descriptor().Oneofs().Get(0))).Message().Interface())
	default:
		return fmt.Sprint(reply)
	}
}

// loopback carries the requests that the shards of one rig send each other.
type loopback struct{ *rig }

func (l *loopback) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := l.Runtime.Invoke(ctx, l.shardOf(op.Key), &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, Info: op.Info, Command: op.Request, Reply: op.Reply,
	})
	return err
}

// driveSteps runs random commands, each in a transaction whose key begins with home, or alone if home is
// empty. It returns the result of each command, followed by the records that handlers can change.
func driveSteps(t *testing.T, seed uint64, home string) (lines []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		self := new(loopback)
		self.rig = newRig(t, newFaultStoreOf(4), withRogue, withTills(t), withTransactions, func(c *actors.Config) { c.Invoker = self })
		b := &batcher{rig: self.rig}
		if away := b.shardOf(home+"{x}") != b.shardOf("{x}"); away != (home == "{y}") {
			t.Fatalf("the home %q is in another shard: %t", home, away)
		}
		random := rand.New(rand.NewPCG(seed, 0))
		openTills(t, b.rig)
		for n := range 300 {
			next := time.Now().Truncate(time.Second).Add(time.Second) // a hold takes longer, which must not show
			id := []string{"", strconv.Itoa(n)}[random.IntN(2)]
			c := randomCommand(random, "{x}"+strconv.Itoa(random.IntN(4)), id)
			c.info = randomCaller(random)
			if q, ok := c.request.(*quernv1.GrainCommand); ok && q.GetEncoding() == quernv1.Encoding_ENCODING_JSON {
				q.Strict = true // the JSON of a step always is
			}
			name := fmt.Sprintf("%s {%.200v}", c.method.Procedure, c.request)
			if step := asStep(c, home); step != nil && home != "" {
				c = step
			}
			for range 1 + random.IntN(2) { // the second time is a retry
				b.singles(invoke.Session{}, c)
				lines = append(lines, name+": "+c.outcome())
			}
			pass(time.Until(next))
			for _, table := range []byte{record.TableState, record.TableGuard, record.TableHeads, record.TableEntry, record.TableIndex} {
				lines = append(lines, recordLines(t, b.rig, string(table), "")...)
			}
		}
	})
	return lines
}

// TestStepsEqualSingleCalls checks that the same operations give the same replies and the same records,
// whether they run alone or in transactions, and whether their grains are at home or held.
func TestStepsEqualSingleCalls(t *testing.T) {
	t.Parallel()
	for name, home := range map[string]string{"at home": "{x}", "held": "{y}"} {
		for seed := range seeds.Each(t, tier.Size(1, 10)) {
			t.Run(fmt.Sprintf("%s/%d", name, seed), func(t *testing.T) {
				t.Parallel()
				wantSameLines(t, driveSteps(t, seed, home), driveSteps(t, seed, ""))
			})
		}
	}
}
