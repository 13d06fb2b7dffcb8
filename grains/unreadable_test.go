package grains_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// list returns the keys of the kind Box with their states.
func (r *rig) list() string {
	r.t.Helper()
	var all []string
	q := &actors.KeyQuery{Kind: "Box", Most: 10, Get: func(string) (proto.Message, proto.Message) {
		return &quernv1.GrainCommand{Method: invoke.GrainState}, new(quernv1.GrainReply)
	}}
	_, err := r.rt.ListKeys(r.t.Context(), q, func(key string, value proto.Message) {
		reply, _ := value.(*quernv1.GrainReply)
		all = append(all, fmt.Sprintf("%s=%s", key, reply.GetReply()))
	})
	if err != nil {
		r.t.Error(err)
	}
	return strings.Join(all, " ")
}

func (r *rig) deleteBox() error {
	_, err := r.raw("Box", "$delete", "k", "", 0, "")
	return err
}

// TestUnreadableGrain checks that an unreadable grain can be shown, listed and deleted, and that
// the errors of calls to that grain are not stored for retries.
func TestUnreadableGrain(t *testing.T) {
	t.Parallel()
	const stored = `{"Level":"none","Cents":500}`
	b := newBox[member](t, storeWith(t, stored))
	set := func(m *member, _ *grains.Turn) error { m.Level = 1; return nil }
	wantFailure(t, b.run(runInBox.IdempotencyKey("id"), set), failure.Internal, `Box/k cannot be read: member "Level": there is no level none`)
	b.restart()
	b.wantJSON(stored)
	if got := b.list(); got != "k="+stored {
		t.Errorf("the list is %s", got)
	}
	if err := b.deleteBox(); err != nil {
		t.Fatal(err)
	}
	if err := b.run(runInBox.IdempotencyKey("id"), set); err != nil {
		t.Error(err)
	}
	wantFailure(t, b.deleteBox(), failure.ConditionFailed, "is readable")
	b.wantJSON(`{"Level":"silver","Cents":0}`)
}

// TestUpgradeThatPanics checks that the panic is logged with the key and the stack. Listing the
// keys must still work.
func TestUpgradeThatPanics(t *testing.T) {
	t.Parallel()
	b := newBox(t, storeWith(t, "[]"), grains.Upgrade(1, func(old *[]int, s *int) error {
		*s = (*old)[0]
		return nil
	}))
	wantFailure(t, b.try(func(*int) {}), failure.Internal, "index out of range")
	if log := b.log.String(); !strings.Contains(log, "key=k") || !strings.Contains(log, "TestUpgradeThatPanics") {
		t.Errorf("the log is\n%s", log)
	}
	if got := b.list(); got != "k=[]" {
		t.Errorf("the list is %s", got)
	}
}

// TestPanicAfterAnUpgrade checks that the shard survives a turn that calls user code twice, if the
// second call panics.
func TestPanicAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	b := newBox(t, storeWith(t, "[7]"), grains.Upgrade(1, func(old *[]int, s *int) error {
		*s = (*old)[0]
		return nil
	}))
	wantFailure(t, b.try(func(s *int) { *s = 0; *s /= *s }), failure.HandlerFailed, "")
	b.write(func(s *int) { *s++ })
	b.wantJSON("8")
}

// TestUpgradeThatHangs checks that a hanging Upgrade is abandoned like a handler, and that the
// affected grain can be deleted.
func TestUpgradeThatHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		release, lost := make(chan struct{}), make(chan error, 1)
		b := newBox(t, storeWith(t, "1"), grains.Upgrade(1, func(*int, *int) error {
			<-release
			return nil
		}), grains.OnWrite(grains.Write[int, int]("Box", "Echo"), echoNothing[int]))
		go func() {
			_, err := b.raw("Box", "Echo", "k", "", 0, "0")
			lost <- err
		}()
		time.Sleep(time.Minute)
		if log := b.log.String(); !strings.Contains(log, "key=k") || !strings.Contains(log, "TestUpgradeThatHangs") {
			close(release)
			t.Fatalf("the log is\n%s", log)
		}
		if _, err := b.raw("Box", "Echo", "other", "", 0, "0"); err != nil {
			t.Error(err)
		}
		b.wantJSON("1")
		if got := b.list(); got != "k=" {
			t.Errorf("the list is %s", got)
		}
		if err := b.deleteBox(); err != nil {
			t.Error(err)
		}
		close(release)
		wantFailure(t, <-lost, failure.OutcomeUnknown, "is still running")
		b.wantJSON("0")
		b.stop()
	})
}
