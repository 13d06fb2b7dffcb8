package grains_test

import (
	"bytes"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// batched is one session on a rig.
type batched struct {
	*rig
	memo handles.Memo
	id   string
}

// command returns a command for the kind Waiting.
func command(key, method, request string) *quernv1.GrainCommand {
	return &quernv1.GrainCommand{Key: key, Kind: "Waiting", Method: method, Request: []byte(request)}
}

// This method runs a single command with the given sequence number.
func (b *batched) one(number uint64, c *quernv1.GrainCommand) (string, error) {
	return b.numbered(handles.Session{ID: b.id, Number: number}, c)
}

// waiting runs a single command that may block, with the given sequence number.
func (b *batched) waiting(number uint64, c *quernv1.GrainCommand) (string, error) {
	return b.numbered(handles.Session{ID: b.id, Number: number, Waits: true}, c)
}

func (b *batched) numbered(as handles.Session, c *quernv1.GrainCommand) (string, error) {
	var a quernv1.GrainReply
	_, err := b.rt.Invoke(b.t.Context(), 0, &actors.Operation{
		Kind: c.GetKind(), Key: c.GetKey(), Method: handles.GrainWrite.Procedure, Command: c, Reply: &a,
		Session: as, Memo: &b.memo,
	})
	return string(a.GetReply()), err
}

// This method runs commands in one batch, with sequence numbers starting at the given number.
func (b *batched) together(number uint64, all ...*quernv1.GrainCommand) (*op.Commands, error) {
	ended := make(submitted, 1)
	c := &op.Commands{Session: handles.Session{ID: b.id, Number: number}, Memo: &b.memo, Methods: []*handles.Method{handles.GrainWrite}, Done: ended}
	for _, one := range all {
		request, err := proto.Marshal(one)
		if err != nil {
			b.t.Fatal(err)
		}
		c.Requests = append(c.Requests, request)
	}
	b.rt.SubmitCommands(c)
	return c, <-ended
}

// TestBatch runs several handlers in one batch. A handler that misbehaves fails only its own
// command, and the other commands are applied once.
func TestBatch(t *testing.T) {
	t.Parallel()
	quit := grains.Write[string, string]("Waiting", "Quit")
	for name, row := range map[string]struct {
		bad  *quernv1.GrainCommand
		want failure.Reason
		left []uint32 // commands that must be run separately
	}{
		"lost":   {command("bob", "Hang", `""`), failure.OutcomeUnknown, []uint32{2}},
		"ended":  {command("bob", "Quit", `""`), failure.HandlerFailed, []uint32{2}},
		"panic":  {command("bob", "Quit", `"panic"`), failure.HandlerFailed, nil},
		"method": {command("bob", "None", `""`), failure.UnknownMethod, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				hold := make(chan struct{})
				defer close(hold)
				kind := waits(hold, grains.OnWrite(quit, func(s *waiting, _ *grains.Turn, how string) (string, error) {
					s.Balance = -1
					if how == "panic" {
						panic("a defect")
					}
					runtime.Goexit()
					return "", nil
				}))
				b := &batched{rig: newLoggedRig(t, new(bytes.Buffer), kind)}
				opened := make(chan string, 1)
				b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
				b.id = <-opened
				for i, key := range []string{"alice", "bob", "carol"} {
					if got, err := b.one(uint64(i+1), command(key, "Give", "1")); got != "1" || err != nil {
						t.Fatal(got, err)
					}
				}
				c, err := b.together(4, command("alice", "Give", "2"), row.bad, command("carol", "Give", "3"))
				if err == nil && row.left != nil { // a write that has already run must not be left for the caller to run again
					if first := c.Failed[0]; first.Place != 0 || first.Err.Outcome() != failure.Unknown {
						t.Fatalf("failed %v", c.Failed)
					}
					c.Failed = c.Failed[1:]
				}
				if err != nil || len(c.Failed) != 1 || c.Failed[0].Place != 1 || c.Failed[0].Err.Reason != row.want || !slices.Equal(c.Left, row.left) {
					t.Fatalf("%v, failed %v, left %v", err, c.Failed, c.Left)
				}
				for range 2 { // the second round is always a retry, even if the batch left no command to the caller
					for number, want := range map[uint64]string{4: "3", 6: "4"} {
						again := map[uint64]*quernv1.GrainCommand{4: command("alice", "Give", "2"), 6: command("carol", "Give", "3")}[number]
						if got, err := b.one(number, again); got != want || err != nil {
							t.Errorf("number %d: %s, %v; want %s", number, got, err, want)
						}
					}
				}
				time.Sleep(10 * time.Second)
				if got, err := b.one(7, command("bob", "Give", "1")); got != "2" || err != nil {
					t.Errorf("bob: %s, %v", got, err)
				}
			})
		})
	}
}

// TestBatchReplies checks that the replies of a batch are in the order of the batch's commands.
func TestBatchReplies(t *testing.T) {
	t.Parallel()
	b := &batched{rig: newRig(t, newStore(), waits(nil))}
	opened := make(chan string, 1)
	b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
	b.id = <-opened
	if _, err := b.one(1, command("alice", "Give", "1")); err != nil {
		t.Fatal(err)
	}
	c, err := b.together(2, command("alice", "Give", "1"), command("new", "Give", "1"), command("alice", "Give", "1"))
	if err != nil || len(c.Failed) > 0 || !slices.Equal(c.Left, []uint32{1}) {
		t.Fatal(err, c.Failed, c.Left)
	}
	var want []byte
	for _, reply := range []string{"2", "", "3"} {
		var at int
		want, at = wire.BeginReply(want)
		if reply != "" {
			encoded, err := proto.Marshal(&quernv1.GrainReply{Reply: []byte(reply)})
			if err != nil {
				t.Fatal(err)
			}
			want = append(want, encoded...)
		}
		want = wire.End(want, at)
	}
	if !bytes.Equal(c.Replies, want) {
		t.Errorf("%x, want %x", c.Replies, want)
	}
	if got, err := b.one(3, command("new", "Give", "1")); got != "1" || err != nil {
		t.Error(got, err)
	}
}

// durable is a store that claims to be durable, so the runtime waits for its commits.
type durable struct{ storage.Store }

func (d durable) Info() storage.Info {
	info := d.Store.Info()
	info.Durable = true
	return info
}

// TestBatchIsKept checks that the changes and results of a batch are stored even if a later
// handler in the batch is abandoned, so that a retry on the next owner is not applied again.
func TestBatchIsKept(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold, store := make(chan struct{}), durable{newStore()}
		defer close(hold)
		b := &batched{rig: newRig(t, store, waits(hold))}
		opened := make(chan string, 1)
		b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
		b.id = <-opened
		for i, key := range []string{"alice", "bob"} {
			if _, err := b.one(uint64(i+1), command(key, "Give", "1")); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := b.together(3, command("alice", "Give", "2"), command("bob", "Hang", `""`)); err != nil {
			t.Fatal(err)
		}
		b.stop()
		next := &batched{rig: newRig(t, store, waits(hold)), id: b.id}
		if got, err := next.one(3, command("alice", "Give", "2")); got != "3" || err != nil {
			t.Errorf("a repeat: %s, %v", got, err)
		}
		if got, err := next.one(5, command("alice", "Give", "1")); got != "4" || err != nil {
			t.Errorf("the next call: %s, %v", got, err)
		}
	})
}
