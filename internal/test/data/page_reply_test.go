package data_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func (r *rig) rawPage(in *quernv1.KeyServiceFindRequest) *quernv1.KeyServiceFindResponse {
	r.t.Helper()
	out := new(quernv1.KeyServiceFindResponse)
	if err := r.Invoke(r.t.Context(), &handles.Operation{Method: invoke.KeyFindWhere, Request: in, Reply: out}); err != nil {
		r.t.Fatal(err)
	}
	return out
}

func TestACompactPageHasTheSameCursors(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		where := []*quernv1.IndexCondition{{Field: "City", Operator: "in", Value: "c1,c2"}, {Field: "Cents", Operator: "!=", Value: "11"}}
		for _, in := range []*quernv1.KeyServiceFindRequest{
			{},
			{Backward: true, KeysOnly: true},
			{Index: "byCity", Backward: true},
			{Index: "byRank", Where: where},
			{Index: "byRank", Tag: "t", LaterValues: true},
		} {
			in.Kind, in.Limit = "Order", 5
			want := r.rawPage(in)
			in.Compact = true
			got := r.rawPage(in)
			if len(got.GetGrains()) != 5 || got.GetGrains()[0].GetCursor() != "" {
				t.Fatalf("the compact page of %v is %v", in, got)
			}
			paging.AddCursors(got, in.GetBackward())
			got.Fingerprints = nil
			for i, g := range got.GetGrains() {
				g.BinaryValue = nil
				if !in.GetLaterValues() {
					g.Value = want.GetGrains()[i].GetValue()
				}
			}
			if !proto.Equal(got, want) {
				t.Errorf("the compact page of %v stands for %v, want %v", in, got, want)
			}
		}
	})
}

func TestNoPageHasAMemberThatItsTypeHasLost(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		type narrow struct {
			City string `json:",omitempty"`
		}
		r.Config.AcceptTypes = true
		r.Deploy(grains.New[narrow]("Order", grains.OnRead(grains.Read[struct{}, narrow]("Order", "Get"),
			func(n *narrow, _ *grains.View, _ struct{}) (narrow, error) { return *n, nil })))
		for _, compact := range []bool{false, true, true} { // the last page comes from memory
			page := r.rawPage(&quernv1.KeyServiceFindRequest{Kind: "Order", From: "k01", Limit: 1, Binary: compact, Compact: compact})
			if state := page.GetGrains()[0].GetState(); state != `{"City":"c1"}` {
				t.Errorf("the state is %s", state)
			}
		}
	})
}

func TestACallerCannotChangeTheStoreThroughAPage(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		put := grains.Write[string, struct{}]("Note", "Put")
		r.Deploy(orders(), grains.New("Note", grains.OnWrite(put, func(n *wrapperspb.StringValue, _ *grains.Turn, in string) (struct{}, error) {
			n.Value = in
			return struct{}{}, nil
		})))
		r.must(put.Call(t.Context(), r, "a", "precious"))
		for range 3 { // the second page comes from memory
			state := r.rawPage(&quernv1.KeyServiceFindRequest{Kind: "Note", Binary: true, Compact: true}).GetGrains()[0].GetBinaryState()
			if !bytes.Contains(state, []byte("precious")) {
				t.Fatalf("the state is %q", state)
			}
			clear(state)
		}
	})
}

// scribbler overwrites the text from which it is decoded.
type scribbler string

func (s *scribbler) UnmarshalJSON(b []byte) error {
	defer clear(b)
	return json.Unmarshal(b, (*string)(s))
}

func TestAQueryMethodCannotChangeTheStoreThroughAPage(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		type note struct{ Text scribbler }
		put, first := grains.Write[string, struct{}]("Note", "Put"), grains.Read[struct{}, string]("Note", "First")
		r.Deploy(orders(), grains.New("Note",
			grains.OnWrite(put, func(n *note, _ *grains.Turn, in string) (struct{}, error) {
				n.Text = scribbler(in)
				return struct{}{}, nil
			}),
			grains.OnQuery(first, func(_ *note, q *grains.Query, _ struct{}) (string, error) {
				matches, _, err := grains.ByKey[note]("Note").Page(q, q, grains.Range[string]{}, 1)
				if err != nil {
					return "", err
				}
				return string(matches[0].State.Text), nil
			})))
		r.must(put.Call(t.Context(), r, "a", "precious"))
		for range 3 { // the second page comes from memory
			if text, err := first.Call(t.Context(), r, "a", struct{}{}); text != "precious" || err != nil {
				t.Fatalf("got %q, %v", text, err)
			}
		}
	})
}

// cancelingStore cancels a context during each read of a global index, and counts those reads.
type cancelingStore struct {
	*searchedStore

	cancel atomic.Pointer[context.CancelFunc]
	merges atomic.Int64
}

func (s *cancelingStore) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	s.merges.Add(1)
	if cancel := s.cancel.Load(); cancel != nil {
		(*cancel)()
	}
	return s.searchedStore.Merge(ctx, m, found)
}

func TestACanceledPageStopsWithinItsRound(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		store := &cancelingStore{searchedStore: r.store}
		r.Env.Store = store
		r.Deploy(orders(labels))
		for i := range 20 {
			r.set(fmt.Sprint("k", i), order{Labels: strings.Split("abcdefghijklmnopqrstuvwxyz", "")})
		}
		rare := byLabel.Where("", "!=", "a")
		for label := range strings.SplitSeq("bcdefghijklmnopqrstuvwxy", "") {
			rare = rare.Where("", "!=", label)
		}
		if _, _, err := rare.Page(t.Context(), r, grains.Range[string]{}, 1); err != nil || store.merges.Swap(0) < 2 {
			t.Fatalf("the page must take several rounds: %v", err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		store.cancel.Store(&cancel)
		if _, _, err := rare.Page(ctx, r, grains.Range[string]{}, 1); !errors.Is(err, context.Canceled) || store.merges.Load() != 1 {
			t.Errorf("the page has ended with %v after %d rounds", err, store.merges.Load())
		}
	})
}
