package lock_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestImportedLock checks that an import into a free lock restores its holder and its waiter, and
// that an import does not change a lock that is in use.
func TestImportedLock(t *testing.T) {
	t.Parallel()
	s := newLockSim(t)
	s.token = 100
	record := func(holder string, token uint64) []byte {
		b, err := proto.Marshal(&storev1.LockState{
			Permits: 1, DueAtMs: 1, Holders: []*storev1.LockHolderState{{Owner: holder, TtlMs: 60_000, Token: token}},
			Queue: []*storev1.LockWaiterState{{Owner: "next", TtlMs: 60_000}},
		})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	for _, tt := range []struct {
		record []byte
		want   quernv1.KeyOutcome
	}{
		{record("a", 1<<60), quernv1.KeyOutcome_KEY_OUTCOME_UNSPECIFIED}, // higher than any token that this cluster would grant
		{nil, quernv1.KeyOutcome_KEY_OUTCOME_SAME},
		{record("a", 7), quernv1.KeyOutcome_KEY_OUTCOME_ADDED},
		{record("a", 7), quernv1.KeyOutcome_KEY_OUTCOME_SAME},
		{record("b", 8), quernv1.KeyOutcome_KEY_OUTCOME_KEPT},
	} {
		in := &kind.Import{KeyRecord: &quernv1.KeyRecord{Key: "k", State: tt.record}, Overwrite: true}
		if err := s.call(in, nil); in.Outcome != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%v, %v; want %v", in.Outcome, err, tt.want)
		}
	}
	if err := s.call(&quernv1.LockServiceRenewRequest{Key: "k", Token: 7, Ttl: seconds(time.Minute)}, &quernv1.LockServiceRenewResponse{}); err != nil {
		t.Errorf("its holder cannot renew it: %v", err)
	}
	var got quernv1.LockServiceGetResponse
	if err := s.call(&quernv1.LockServiceGetRequest{Key: "k"}, &got); err != nil || len(got.GetQueue()) != 1 || !got.GetQueue()[0].GetAway() {
		t.Errorf("%v, %v", &got, err)
	}
}

// TestImportedRun checks that every run of the new store takes over an imported hold of its owner.
func TestImportedRun(t *testing.T) {
	t.Parallel()
	s := newLockSim(t)
	s.token = 100
	record, err := proto.Marshal(&storev1.LockState{
		Permits: 1, DueAtMs: 1, Holders: []*storev1.LockHolderState{{Owner: "task", TtlMs: 60_000, Token: 7}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.call(&kind.Import{KeyRecord: &quernv1.KeyRecord{Key: "k", State: record}}, nil); err != nil {
		t.Fatal(err)
	}
	q, a := acquireBy("task", time.Minute, 0), new(quernv1.LockServiceAcquireResponse)
	q.Run = 2
	if err := s.call(q, a); err != nil || a.GetToken() <= 7 {
		t.Errorf("%v, %v", a, err)
	}
}
