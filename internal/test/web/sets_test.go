package web

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

func TestSetsThatExceedARequest(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	trays := grains.New("Tray", grains.OnWrite(putLetter, func(s *tray, _ *grains.Turn, letter string) (none, error) {
		s.Letter = letter
		return none{}, nil
	}))
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Shards: 1, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{trays}, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.WithoutCancel(ctx))
	c, err := client.Dial(ctx, node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	keys := make([]string, 1500)
	for i := range keys {
		keys[i] = fmt.Sprint(strings.Repeat("&", 500), i) // JSON takes six bytes for each
	}
	for _, key := range []string{keys[0], keys[399]} {
		if _, err := putLetter.Call(ctx, c, key, "hello"); err != nil {
			t.Fatal(err)
		}
	}
	invalid := []string{"\xff", strings.Repeat("x", 2000)}
	if got, err := grains.States[tray](ctx, c, "Tray", append(invalid, keys[:400]...)); len(got) != 2 || err != nil {
		t.Errorf("got %d states, %v; want 2", len(got), err)
	}
	for _, set := range [][]string{keys[:400], keys} {
		_, _, err := grains.ByKey[tray]("Tray").Where("", "in", set).Page(ctx, c, grains.Range[string]{}, 1)
		if !errors.Is(err, failure.Limit) {
			t.Errorf("%d keys: got %v, want LIMIT", len(set), err)
		}
	}
}
