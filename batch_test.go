package quern_test

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

type note struct{ Text string }

const noText = failure.Refusal("NO_TEXT")

var (
	appendNote = grains.Write[string, string]("Note", "Append")
	readNote   = grains.Read[struct{}, []string]("Note", "Read")
	fillNote   = grains.Write[int, struct{}]("Note", "Fill")
	addNumber  = grains.Write[*wrapperspb.Int64Value, *wrapperspb.Int64Value]("Number", "Add")
)

var batchKinds = []*grains.Kind{
	grains.New("Note",
		grains.OnWrite(appendNote, func(n *note, _ *grains.Turn, text string) (string, error) {
			if text == "" {
				return "", noText
			}
			n.Text += text
			return n.Text, nil
		}),
		grains.OnRead(readNote, func(n *note, _ *grains.View, _ struct{}) ([]string, error) { return []string{n.Text}, nil }),
		// Fill adds the numbers from 1 to n to one grain, and repeats each write under the key that it must have had.
		grains.OnWrite(fillNote, func(_ *note, t *grains.SlowTurn, n int) (struct{}, error) {
			first, again := handles.NewBatch(t), handles.NewBatch(t)
			for i, id := 1, t.ID(); i <= n; i++ {
				addNumber.Batch(first, "filled", wrapperspb.Int64(int64(i)))
				addNumber.IdempotencyKey(id).Batch(again, "filled", wrapperspb.Int64(int64(i)))
				id = t.ID() + "-" + strconv.Itoa(i+1)
			}
			return struct{}{}, errors.Join(first.Do(t), again.Do(t))
		})),
	grains.New("Number", grains.OnWrite(addNumber, func(sum *wrapperspb.Int64Value, _ *grains.Turn, in *wrapperspb.Int64Value) (*wrapperspb.Int64Value, error) {
		sum.Value += in.GetValue()
		return wrapperspb.Int64(sum.GetValue()), nil
	})),
}

func TestTypedBatch(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"grainstest", "node", "client", "unary client"} {
		t.Run(way, func(t *testing.T) {
			if way == "grainstest" {
				testTypedBatch(t, grainstest.New(t, batchKinds...))
				return
			}
			node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 4, Listen: "127.0.0.1:0", Kinds: batchKinds})
			if err != nil {
				t.Fatal(err)
			}
			defer node.Close(t.Context())
			if way == "node" {
				testTypedBatch(t, node)
				return
			}
			c, err := client.DialWith(t.Context(), node.GRPCAddr(), client.Options{Unary: way != "client"})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			testTypedBatch(t, c)
		})
	}
}

func wantAnswer[A comparable](t *testing.T, a grains.Answer[A], want A, wantErr error) {
	t.Helper()
	if got, err := a.Value(); got != want || !errors.Is(err, wantErr) {
		t.Errorf("got %v, %v; want %v, %v", got, err, want, wantErr)
	}
}

func testTypedBatch(t *testing.T, to handles.Invoker) {
	ctx, b := t.Context(), handles.NewBatch(to)
	do := func(ctx context.Context, want error) {
		t.Helper()
		if err := b.Do(ctx); !errors.Is(err, want) {
			t.Fatalf("Do: got %v, want %v", err, want)
		}
	}
	five := wrapperspb.Int64(5)
	number := addNumber.Batch(b, "n", five)
	five.Value = 6 // the batch has its own copy
	first, keyed := appendNote.Batch(b, "a", "x"), appendNote.IdempotencyKey("1").Batch(b, "b", "y")
	refused, slow := appendNote.Batch(b, "c", ""), fillNote.Batch(b, "d", 20)
	counter := b.CounterAdd("n", 7)
	wantAnswer(t, first, "", failure.InvalidField)
	do(ctx, noText)
	wantAnswer(t, refused, "", noText)
	wantAnswer(t, slow, struct{}{}, nil)
	if n, err := counter.Value(); n != 7 || err != nil || b.Len() != 6 {
		t.Errorf("the counter is %d, %v, in a batch of %d", n, err, b.Len())
	}

	// Do sends only the new calls, and an invalid request fails alone.
	invalid, second := appendNote.Batch(b, "a", "\xff"), appendNote.Batch(b, "a", "z")
	repeat := appendNote.IdempotencyKey("1").Batch(b, "b", "y")
	do(ctx, failure.InvalidField)
	wantAnswer(t, invalid, "", failure.InvalidField)
	wantAnswer(t, second, "xz", nil)
	wantAnswer(t, repeat, "y", nil)

	ended, cancel := context.WithCancel(ctx)
	cancel()
	canceled := appendNote.Batch(b, "e", "!")
	do(ended, context.Canceled)
	wantAnswer(t, canceled, "", context.Canceled)

	// Reset discards the calls that were not sent, and leaves the answers intact.
	discarded := appendNote.Batch(b, "a", "!")
	b.Reset()
	read, filled := readNote.Batch(b, "a", struct{}{}), addNumber.Batch(b, "filled", nil)
	do(ctx, nil)
	wantAnswer(t, discarded, "", failure.InvalidField)
	wantAnswer(t, first, "x", nil)
	wantAnswer(t, keyed, "y", nil)
	if got, err := read.Value(); err != nil || got[0] != "xz" {
		t.Errorf("the note is %q, %v", got, err)
	}
	for a, want := range map[grains.Answer[*wrapperspb.Int64Value]]int64{number: 5, filled: 210} {
		if got, err := a.Value(); err != nil || got.GetValue() != want {
			t.Errorf("got %v, %v; want %d", got, err, want)
		}
	}
}

func TestPutInABatchIsAppliedOnce(t *testing.T) {
	t.Parallel()
	node := openOneShard(t)
	put := func(id string) uint64 {
		batch := handles.NewBatch(node)
		answer := batch.MapPut("color", []byte("red")).IdempotencyKey(id)
		if err := batch.Do(t.Context()); err != nil {
			t.Fatal(err)
		}
		version, err := answer.Version()
		if err != nil {
			t.Fatal(err)
		}
		return version
	}
	first := put("a")
	if second := put("b"); second == first {
		t.Errorf("another put also has version %d", first)
	}
	if repeated := put("a"); repeated != first {
		t.Errorf("the repeated put has version %d, want %d", repeated, first)
	}
}
