//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func openNode(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	n, err := quern.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// TestKeysAreListed lists the keys of three kinds and compares the lists with the expected keys,
// while other keys are being created and deleted. The test runs on every store, both in process
// and through a client.
func TestKeysAreListed(t *testing.T) {
	t.Parallel()
	for store, config := range map[string]quern.Config{
		"memory":   {Store: quern.StoreMemory},
		"embedded": {Store: quern.StoreEmbedded, DataDir: t.TempDir()},
		"postgres": {Store: testservice.Postgres(t).URL(), Shards: 16},
	} {
		config.Kinds, config.Listen = []*grains.Kind{accounts()}, "127.0.0.1:0"
		n := openNode(t, config)
		c, err := client.Dial(t.Context(), n.GRPCAddr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		want := make(map[string]int64)
		random := rand.New(rand.NewPCG(1, 1))
		for i := int64(1); i <= 120; i++ { // start at 1, because a counter with the value 0 is not listed
			key := fmt.Sprintf("%c/%d", 'a'+random.IntN(3), random.IntN(1000))
			want[key] = i
			if _, err := n.Counter(key).Set(t.Context(), i); err != nil {
				t.Fatal(err)
			}
			if _, err := n.Map(key).Put(t.Context(), fmt.Append(nil, i), handles.PutOptions{}); err != nil {
				t.Fatal(err)
			}
		}
		for i := int64(1); i <= 5; i++ {
			if _, err := deposit.Call(t.Context(), n, fmt.Sprint("b/", i), i); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		others := make(chan struct{})
		go func() {
			defer close(others)
			for i := 0; ctx.Err() == nil; i++ {
				other := n.Counter(fmt.Sprintf("b/other-%d", i%100))
				_, _ = other.Add(ctx, 1) // fails once ctx is canceled
				_, _ = other.Reset(ctx)
				time.Sleep(time.Millisecond) // leave CPU time for the nodes of other tests
			}
		}()
		for _, from := range []handles.KeyLister{n, c} {
			for _, prefix := range []string{"", "b/", "b/1", "b/10/", "\U0010ffff"} {
				listed(t, store, from, handles.KindCounter, prefix, want, func(k *quernv1.ListedKey) string { return fmt.Sprint(k.GetCounter().GetValue()) })
				listed(t, store, from, handles.KindMap, prefix, want, func(k *quernv1.ListedKey) string { return string(k.GetMap().GetValue()) })
			}
		}
		cancel()
		<-others
		got, err := n.GetKeys(t.Context(), &quernv1.KeyServiceGetRequest{Kind: handles.KindMap, Keys: []string{"none", "b/1", "b/1"}})
		if err != nil || len(got.GetKeys()) != 3 || got.GetKeys()[0].GetMap().GetFound() || got.GetKeys()[2].GetKey() != "b/1" {
			t.Errorf("%s: many keys: %v, %v", store, got, err)
		}
		var states []string
		for k, err := range handles.Keys(t.Context(), c, "Account", handles.KeyOptions{Prefix: "b/", Values: true}) {
			if err != nil {
				t.Fatal(err)
			}
			states = append(states, k.GetKey()+k.GetGrain())
		}
		if len(states) != 5 || states[4] != `b/5{"Balance":5}` {
			t.Errorf("%s: accounts %q", store, states)
		}
	}
}

// listed checks that listing a prefix returns exactly the expected keys that start with that
// prefix.
func listed(t *testing.T, store string, from handles.KeyLister, kind, prefix string, want map[string]int64, value func(*quernv1.ListedKey) string) {
	t.Helper()
	var wanted, got []string
	for key, v := range want {
		if strings.HasPrefix(key, prefix) {
			wanted = append(wanted, fmt.Sprint(key, " ", v))
		}
	}
	slices.SortFunc(wanted, func(a, b string) int {
		return strings.Compare(strings.Fields(a)[0], strings.Fields(b)[0])
	})
	in := &quernv1.KeyServiceListRequest{Kind: kind, Prefix: prefix, Values: true, Limit: 15}
	for {
		page, err := from.ListKeys(t.Context(), in)
		if err != nil {
			t.Fatalf("%s: %s %q: %v", store, kind, prefix, err)
		}
		if len(page.GetKeys()) > 15 {
			t.Errorf("%s: a page has %d keys", store, len(page.GetKeys()))
		}
		for _, k := range page.GetKeys() {
			if !strings.Contains(k.GetKey(), "other") {
				got = append(got, k.GetKey()+" "+value(k))
			}
		}
		in.After = page.GetNext()
		if in.After == "" {
			break
		}
	}
	for i := range max(len(got), len(wanted)) {
		if i >= len(got) || i >= len(wanted) || got[i] != wanted[i] {
			t.Errorf("%s: %s %q: %d keys, want %d; they differ from %d on: %q, want %q",
				store, kind, prefix, len(got), len(wanted), i, got[i:min(i+3, len(got))], wanted[i:min(i+3, len(wanted))])
			return
		}
	}
}

// TestExpiredKeysAreNotListed checks that an expired key is not listed, even if it has not been
// accessed since it expired.
func TestExpiredKeysAreNotListed(t *testing.T) {
	t.Parallel()
	n := openNode(t, quern.Config{Store: quern.StoreMemory})
	for i := range 50 {
		if _, err := n.Map(fmt.Sprint("m", i)).Put(t.Context(), nil, handles.PutOptions{TTL: time.Duration(1+i%2*1000) * time.Millisecond * 10}); err != nil {
			t.Fatal(err)
		}
	}
	count := func() (found int) {
		for _, err := range handles.Keys(t.Context(), n, handles.KindMap, handles.KeyOptions{}) {
			if err != nil {
				t.Fatal(err)
			}
			found++
		}
		return found
	}
	for count() > 25 && t.Context().Err() == nil { // wait until the keys with a TTL of 10 ms have expired
		continue
	}
	if got := count(); got != 25 {
		t.Errorf("%d keys, want 25", got)
	}
}

func TestListMistakes(t *testing.T) {
	t.Parallel()
	n := openNode(t, quern.Config{Store: quern.StoreMemory})
	if _, err := n.Map("large").Put(t.Context(), make([]byte, 64<<10), handles.PutOptions{}); err != nil {
		t.Fatal(err)
	}
	tooMuch := &quernv1.KeyServiceGetRequest{Kind: handles.KindMap, Keys: slices.Repeat([]string{"large"}, 200)}
	if _, err := n.GetKeys(t.Context(), tooMuch); !errors.Is(err, failure.Limit) {
		t.Errorf("12 MiB of values: %v", err)
	}
	for _, tt := range []struct {
		in     *quernv1.KeyServiceListRequest
		reason failure.Reason
	}{
		{&quernv1.KeyServiceListRequest{Kind: "Nobody"}, failure.UnknownKind},
		{&quernv1.KeyServiceListRequest{Kind: handles.KindCounter, Limit: 10_001}, failure.InvalidField},
		{&quernv1.KeyServiceListRequest{Kind: handles.KindCounter, Prefix: strings.Repeat("a", 513)}, failure.InvalidField},
	} {
		if _, err := n.ListKeys(t.Context(), tt.in); !errors.Is(err, tt.reason) {
			t.Errorf("%v: %v, want %s", tt.in, err, tt.reason)
		}
	}
}
