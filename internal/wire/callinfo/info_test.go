package callinfo

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestAgainstMapAndProto compares Meta with a map, and the codec with package proto.
func TestAgainstMapAndProto(t *testing.T) {
	r := rand.New(rand.NewPCG(seeds.One(t), 2))
	text := func() string { return strings.Repeat("é", r.IntN(3)*r.IntN(100)) }
	for range 300 {
		want := &quernv1.CallInfo{User: "ann", Kind: text(), Key: text(), Meta: map[string]string{}, Traceparent: "p", Tracestate: text()}
		info := Info{User: want.GetUser(), Kind: want.GetKind(), Key: want.GetKey()}
		info.Personal, info.Unprivileged = r.IntN(2) == 0, r.IntN(2) == 0
		info.Resent = r.IntN(2) == 0
		want.Resent = info.Resent
		info.Afresh = r.IntN(2) == 0
		want.Afresh = info.Afresh
		info.CallID = r.Uint64()
		want.CallId = info.CallID
		want.Personal, want.Unprivileged = info.Personal, info.Unprivileged
		info.SetTrace(want.GetTraceparent(), want.GetTracestate())
		for range r.IntN(12) {
			name, value := []string{"a", "A", "ab", "b", "request-id", "Z.z_"}[r.IntN(6)], text()
			info.SetMeta(name, value)
			want.Meta[strings.ToLower(name)] = value
			if info.Meta.Get(name) != value {
				t.Fatalf("%s: got %q, want %q", name, info.Meta.Get(name), value)
			}
		}
		var got quernv1.CallInfo
		if err := proto.Unmarshal(info.Append(nil), &got); err != nil || !proto.Equal(&got, want) {
			t.Fatalf("package proto read %v, %v; want %v", &got, err, want)
		}
		encoded, _ := proto.Marshal(want) // in any order of the entries
		if decoded, err := Decode(encoded); err != nil || *decoded != info {
			t.Fatalf("decoded %+v, %v; want %+v", decoded, err, info)
		}
	}
}

func TestLimits(t *testing.T) {
	entries := func(n int) map[string]string {
		all := make(map[string]string)
		for i := range n {
			all[fmt.Sprint("k", i)] = ""
		}
		return all
	}
	for name, test := range map[string]struct {
		user string
		meta map[string]string
		want error
	}{
		"the largest metadata": {meta: map[string]string{"a": strings.Repeat("x", MaxMetaBytes-3), "b": "x"}},
		"one byte more":        {meta: map[string]string{"a": strings.Repeat("x", MaxMetaBytes-2), "b": "x"}, want: failure.Limit},
		"a huge value":         {meta: map[string]string{"a": strings.Repeat("x", 1<<16+1)}, want: failure.Limit},
		"the most entries":     {meta: entries(MaxMetaEntries)},
		"one entry more":       {meta: entries(MaxMetaEntries + 1), want: failure.Limit},
		"an empty name":        {meta: map[string]string{"": "x"}, want: failure.InvalidField},
		"a space in a name":    {meta: map[string]string{"a b": "x"}, want: failure.InvalidField},
		"the longest user":     {user: strings.Repeat("x", MaxUserBytes)},
		"a longer user":        {user: strings.Repeat("x", MaxUserBytes+1), want: failure.Limit},
	} {
		var info Info
		info.SetUser(test.user)
		for name, value := range test.meta {
			info.SetMeta(name, value)
		}
		encoded, _ := proto.Marshal(&quernv1.CallInfo{User: test.user, Meta: test.meta})
		_, decoding := Decode(encoded)
		for _, got := range []*failure.Error{info.Err(), decoding} {
			if (got == nil) != (test.want == nil) || got != nil && !errors.Is(got, test.want) {
				t.Errorf("%s: got %v, want %v", name, got, test.want)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	info := Info{User: "ann", Kind: "Room", Key: "lobby", TraceParent: "p"}
	info.SetMeta("a", "b")
	f.Add(info.Append(nil))
	f.Add([]byte("\x22\x06\x0a\x01a\x12\x01\xff"))
	f.Add([]byte("\x22\x7f"))
	f.Fuzz(func(t *testing.T, b []byte) {
		info, err := Decode(b)
		if err != nil || info == nil {
			return
		}
		if again, err := Decode(info.Append(nil)); err != nil || *again != *info {
			t.Errorf("%+v came back as %+v, %v", info, again, err)
		}
		claims := info.Claims().Copy()
		if claims.User+claims.Kind+claims.Key != "" || !maps.Equal(maps.Collect(claims.Meta.All()), maps.Collect(info.Meta.All())) {
			t.Errorf("the claims of %+v are %+v", info, claims)
		}
	})
}
