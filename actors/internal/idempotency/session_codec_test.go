package idempotency_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func recode(b []byte) ([]byte, error) {
	var s idempotency.Session
	if err := s.Decode(b); err != nil {
		return nil, err
	}
	if s.IsSparse() {
		return s.AppendSparse(nil), nil
	}
	return s.Append(nil)
}

// TestSparseSessions compares both stored forms of random sessions with the originals. It also reads them as earlier
// releases do, which must not run an operation that is settled or has a result.
func TestSparseSessions(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 50) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := idempotency.Session{Expires: 1}
		w := &s.Waits
		low := random.Uint64N(3) * 1000
		w.Settle(low)
		for span := 20 + random.Uint64N(idempotency.WindowSize-19); !s.IsSparse() || random.IntN(300) > 0; {
			if n := low + 1 + random.Uint64N(span); random.IntN(3) > 0 {
				w.SettleAhead(n)
			} else if w.Accepts(n) {
				w.KeepReply(n, fmt.Append(nil, n))
			}
		}
		plain, _ := s.Append(nil)
		for _, encoded := range [][]byte{plain, s.AppendSparse(nil)} {
			var stored storev1.SessionRecord
			if err := proto.Unmarshal(encoded, &stored); err != nil {
				t.Fatal(err)
			}
			stored.UnsettledWaits, stored.UnsettledWaitResults = nil, nil
			known, _ := proto.Marshal(&stored)
			var decoded, earlier idempotency.Session
			if err := errors.Join(decoded.Decode(encoded), earlier.Decode(known)); err != nil {
				t.Fatal(err)
			}
			for n := low; n <= low+idempotency.WindowSize; n++ {
				want := describe(w, n)
				if got := describe(&decoded.Waits, n); got != want {
					t.Fatalf("number %d is %s, want %s", n, got, want)
				}
				if got := describe(&earlier.Waits, n); got != want && (got != "settled" || bytes.Equal(encoded, plain)) {
					t.Fatalf("for an earlier release, number %d is %s, want %s", n, got, want)
				}
			}
		}
	}
}

func describe(w *idempotency.Window, number uint64) string {
	switch r := w.Find(number); {
	case w.IsSettled(number):
		return "settled"
	case r == nil:
		return "unused"
	default:
		return fmt.Sprint(r.Value())
	}
}

// FuzzSessionRecord checks that the hand-written encoder produces the same bytes as package proto
// for every record that decodes, and that its output survives a round trip.
func FuzzSessionRecord(f *testing.F) {
	for _, r := range []*storev1.SessionRecord{
		{},
		{ExpiresAtMs: 1},
		{ExpiresAtMs: 1 << 40, Done: 1<<64 - 1},
		{ExpiresAtMs: 1, Done: 1<<64 - 2, Results: []*storev1.SessionResult{
			{Number: 1<<64 - 1, Answer: &storev1.SessionResult_Reply{Reply: make([]byte, 22)}},
		}},
		{ExpiresAtMs: 1, WaitsDone: 20, UnsettledWaits: []byte{2, 0, 8}, UnsettledWaitResults: []*storev1.SessionResult{
			{Number: 19, Answer: &storev1.SessionResult_Reply{Reply: []byte("short")}},
		}},
		{ExpiresAtMs: 1, WaitsDone: 1<<64 - 1, UnsettledWaits: []byte{0, 0, 1}},
		{ExpiresAtMs: 1, WaitsDone: 3, UnsettledWaits: []byte{8}},
		{ExpiresAtMs: 5, Done: 7, Results: []*storev1.SessionResult{
			{Number: 8, Answer: &storev1.SessionResult_Reply{Reply: []byte("short")}},
			{Number: 10, Answer: &storev1.SessionResult_Reply{Reply: make([]byte, 100)}},
			{Number: 900, Answer: &storev1.SessionResult_Refusal{Refusal: &storev1.Refusal{Reason: "LIMIT", Message: "no"}}},
		}},
	} {
		b, err := proto.Marshal(r)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		once, err := recode(b)
		if err != nil {
			return
		}
		var r storev1.SessionRecord
		if err := proto.Unmarshal(once, &r); err != nil {
			t.Fatal(err)
		}
		if plain, err := (proto.MarshalOptions{Deterministic: true}).Marshal(&r); err != nil || !bytes.Equal(plain, once) {
			t.Fatalf("%x is %x by package proto, %v", once, plain, err)
		}
		if twice, err := recode(once); err != nil || !bytes.Equal(once, twice) {
			t.Fatalf("%x came back as %x, %v", once, twice, err)
		}
	})
}
