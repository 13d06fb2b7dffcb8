package actors_test

import (
	"errors"
	"reflect"
	"testing"
)

// TestLoadsFitIntoACommit checks that the dispatcher never gives a shard more messages at a time
// than a store accepts in one commit, however many delivery batches are waiting.
func TestLoadsFitIntoACommit(t *testing.T) {
	t.Parallel()
	const parcels, bytes, most = 60, 900_000, 4 << 20
	sum := 0
	for _, n := range newRig(t, newMemory()).GroupsOf(parcels, bytes) {
		sum += n
		if n > most {
			t.Errorf("a load has %d bytes, want at most %d", n, most)
		}
	}
	if sum != parcels*bytes {
		t.Errorf("the loads have %d bytes, want %d", sum, parcels*bytes)
	}
}

// TestRefusedLettersStayInOrder checks that if a shard rejects a delivery, the messages of that
// delivery are delivered again before any later messages.
func TestRefusedLettersStayInOrder(t *testing.T) {
	t.Parallel()
	want := [][]uint64{{1, 2}, {1, 2}, {3, 4, 5}}
	if got := newRig(t, newMemory()).LocalDeliveries(); !reflect.DeepEqual(got, want) {
		t.Errorf("the shard got %v, want %v", got, want)
	}
}

// TestSendersWaitForAShardThatIsBehind checks that senders wait for a local queue that is backed
// up. Without that wait, the queue would fill and the senders' calls would be rejected. Senders do
// not wait for a shard that refuses the delivery.
func TestSendersWaitForAShardThatIsBehind(t *testing.T) {
	t.Parallel()
	r := newRig(t, newMemory())
	for _, want := range []struct {
		letters      int
		answer       error
		atOnce, then bool
	}{
		{64, nil, true, false},
		{65, nil, false, true},
		{65, errors.New("full"), false, true},
	} {
		if atOnce, then := r.SenderWaits(want.letters, want.answer); atOnce != want.atOnce || then != want.then {
			t.Errorf("%d letters, answered %v: the sender is answered at once %t, then %t", want.letters, want.answer, atOnce, then)
		}
	}
}

// TestLettersOnTheirWayAreBounded checks that the size of messages in transit is limited, and not
// only the number of those messages.
func TestLettersOnTheirWayAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, newMemory())
	for bytes, want := range map[int]bool{1 << 20: false, 64 << 20: true} {
		if before, after := r.LocalQueuesFull(bytes); before != want || after {
			t.Errorf("%d bytes: full %t, and %t when they have arrived", bytes, before, after)
		}
	}
}
