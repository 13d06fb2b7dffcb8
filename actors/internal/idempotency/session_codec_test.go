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
	"github.com/quern-io/quern/internal/wire/callinfo"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func recode(b []byte) ([]byte, error) {
	var s idempotency.Session
	if err := s.Decode(b); err != nil {
		return nil, err
	}
	return s.Append(nil)
}

// TestSparseSessions compares a window with a model while numbers get results, and are settled in any order. It also reads
// the stored session as earlier releases do, which must not run an operation that is settled or has a result.
func TestSparseSessions(t *testing.T) {
	t.Parallel()
	const numbers = 3000
	for seed := range seeds.Each(t, 5) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := idempotency.Session{Expires: 1}
		model := make([]string, numbers+1)
		model[0] = "settled"
		for round := range uint64(40) {
			for range 300 {
				if n := random.Uint64N(numbers); model[n] == "" && !s.Waits.IsBeyond(n) {
					model[n] = fmt.Sprintf("%0*d", random.IntN(40), n)
					s.Waits.KeepReply(n, []byte(model[n]))
				}
			}
			to := random.Uint64N(70 * (round + 1))
			var except []uint64
			for n := uint64(1); n <= to; n++ {
				if round%10 < 9 && n < to && random.IntN(5) > 0 {
					except = append(except, n)
				} else {
					model[n] = "settled"
				}
			}
			if except == nil {
				s.Waits.Settle(to)
			} else {
				s.Waits.SettleExcept(to, except)
			}
			compareStored(t, &s, model)
		}
		s.Erase(s.Highest())
		for n := range uint64(numbers) {
			if got := describe(&s.Waits, n); got != "settled" && got != "" {
				t.Fatalf("number %d has the reply %s after an erasure", n, got)
			}
		}
		s.Waits.Settle(numbers)
		if s.Waits.Bytes() != 0 || s.Waits.IsSparse() {
			t.Errorf("%d bytes remain", s.Waits.Bytes())
		}
	}
}

func compareStored(t *testing.T, s *idempotency.Session, model []string) {
	t.Helper()
	encoded, _ := s.Append(nil)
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
	for i, want := range model {
		n := uint64(i)
		if got, read := describe(&s.Waits, n), describe(&decoded.Waits, n); got != want || read != want {
			t.Fatalf("number %d is %q, and %q when read; want %q", n, got, read, want)
		}
		if got := describe(&earlier.Waits, n); got != want && got != "settled" {
			t.Fatalf("for an earlier release, number %d is %q, want %q", n, got, want)
		}
	}
}

// describe returns the reply of a number, or "settled".
func describe(w *idempotency.Window, number uint64) string {
	if w.IsSettled(number) {
		return "settled"
	}
	var reply []byte
	if r := w.Find(number); r != nil {
		reply, _ = r.Value()
	}
	return string(reply)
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
		{ExpiresAtMs: 1, WaitsDone: 2000, UnsettledWaits: callinfo.ListOf(2, 19), UnsettledWaitResults: []*storev1.SessionResult{
			{Number: 19, Answer: &storev1.SessionResult_Reply{Reply: []byte("short")}},
		}},
		{ExpiresAtMs: 1, WaitsDone: 1<<64 - 1, UnsettledWaits: callinfo.ListOf(1, 0)},
		{ExpiresAtMs: 1, WaitsDone: 3, UnsettledWaits: callinfo.ListOf(3)},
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
