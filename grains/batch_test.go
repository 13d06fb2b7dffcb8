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
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// batched is one session on a rig.
type batched struct {
	*rig
	session op.Session
}

// command returns a command for the kind Waiting.
func command(key, method, request string) *quernv1.GrainCommand {
	return &quernv1.GrainCommand{Key: key, Kind: "Waiting", Method: method, Request: []byte(request)}
}

// This method runs a single command with the given sequence number.
func (b *batched) one(number uint64, c *quernv1.GrainCommand) (string, error) {
	return b.numbered(invoke.Session{ID: b.session.ID, Number: number}, c)
}

// waiting runs a single command that may block, with the given sequence number.
func (b *batched) waiting(number uint64, c *quernv1.GrainCommand) (string, error) {
	return b.numbered(invoke.Session{ID: b.session.ID, Number: number, Waits: true}, c)
}

func (b *batched) numbered(as invoke.Session, c *quernv1.GrainCommand) (string, error) {
	var a quernv1.GrainReply
	_, err := b.rt.Invoke(b.t.Context(), 0, &actors.Operation{
		Kind: c.GetKind(), Key: c.GetKey(), Method: invoke.GrainWrite.Procedure, Command: c, Reply: &a,
		Session: as, Memo: &b.session.Memo,
	})
	return string(a.GetReply()), err
}

// finishes receives the places of a batch as their commands finish.
type finishes chan uint32

// Finished implements op.Finisher.
func (f finishes) Finished(places []uint32) {
	for _, place := range places {
		f <- place
	}
}

// submitBatch starts a batch of writes. The function prepare completes each command.
func (r *rig) submitBatch(prepare func(int, *op.Command), all ...*quernv1.GrainCommand) ([]op.Command, finishes) {
	done := make(finishes, len(all))
	c, places := &op.Commands{Done: done}, []uint32(nil)
	for i, one := range all {
		request, err := proto.Marshal(one)
		if err != nil {
			r.t.Fatal(err)
		}
		c.List, places = append(c.List, op.Command{Method: invoke.GrainWrite, Request: request}), append(places, uint32(i))
		prepare(i, &c.List[i])
	}
	r.rt.SubmitCommands(c, places)
	return c.List, done
}

// outcomes describes the result of each command: its reply, its error's reason, or "left".
func outcomes(list []op.Command) (all []string) {
	for _, cmd := range list {
		var reply quernv1.GrainReply
		switch err := proto.Unmarshal(cmd.Reply, &reply); {
		case err != nil:
			all = append(all, err.Error())
		case cmd.Left:
			all = append(all, "left")
		case cmd.Err != nil:
			all = append(all, cmd.Err.Reason.String())
		default:
			all = append(all, string(reply.GetReply()))
		}
	}
	return all
}

// This method runs commands in one batch, with sequence numbers starting at the given number.
func (b *batched) together(number uint64, all ...*quernv1.GrainCommand) []string {
	list, done := b.submitBatch(func(i int, cmd *op.Command) { cmd.Session, cmd.Number = &b.session, number+uint64(i) }, all...)
	for range all {
		<-done
	}
	return outcomes(list)
}

// TestBatch runs several handlers in one batch. A handler that misbehaves fails only its own
// command, and the other commands are applied once.
func TestBatch(t *testing.T) {
	t.Parallel()
	quit := grains.Write[string, string]("Waiting", "Quit")
	for name, row := range map[string]struct {
		bad  *quernv1.GrainCommand
		want failure.Reason
		last string // the outcome of the command after the bad one
	}{
		"lost":   {command("bob", "Hang", `""`), failure.OutcomeUnknown, "left"},
		"ended":  {command("bob", "Quit", `""`), failure.HandlerFailed, "left"},
		"panic":  {command("bob", "Quit", `"panic"`), failure.HandlerFailed, "4"},
		"method": {command("bob", "None", `""`), failure.UnknownMethod, "4"},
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
				b.session.ID = <-opened
				for i, key := range []string{"alice", "bob", "carol"} {
					if got, err := b.one(uint64(i+1), command(key, "Give", "1")); got != "1" || err != nil {
						t.Fatal(got, err)
					}
				}
				got := b.together(4, command("alice", "Give", "2"), row.bad, command("carol", "Give", "3"))
				if want := []string{"3", row.want.String(), row.last}; !slices.Equal(got, want) {
					t.Fatalf("got %v, want %v", got, want)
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
	b.session.ID = <-opened
	if _, err := b.one(1, command("alice", "Give", "1")); err != nil {
		t.Fatal(err)
	}
	got := b.together(2, command("alice", "Give", "1"), command("new", "Give", "1"), command("alice", "Give", "1"))
	if want := []string{"2", "left", "3"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got, err := b.one(3, command("new", "Give", "1")); got != "1" || err != nil {
		t.Error(got, err)
	}
}

// TestBatchIsKept checks that the changes and results of a batch are stored even if a later
// handler in the batch is abandoned, so that a retry on the next owner is not applied again.
func TestBatchIsKept(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold, store := make(chan struct{}), durableStore()
		defer close(hold)
		b := &batched{rig: newRig(t, store, waits(hold))}
		opened := make(chan string, 1)
		b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
		b.session.ID = <-opened
		for i, key := range []string{"alice", "bob"} {
			if _, err := b.one(uint64(i+1), command(key, "Give", "1")); err != nil {
				t.Fatal(err)
			}
		}
		if got := b.together(3, command("alice", "Give", "2"), command("bob", "Hang", `""`)); got[0] != "3" {
			t.Fatal(got)
		}
		b.stop()
		next := &batched{rig: newRig(t, store, waits(hold)), session: op.Session{ID: b.session.ID}}
		if got, err := next.one(3, command("alice", "Give", "2")); got != "3" || err != nil {
			t.Errorf("a repeat: %s, %v", got, err)
		}
		if got, err := next.one(5, command("alice", "Give", "1")); got != "4" || err != nil {
			t.Errorf("the next call: %s, %v", got, err)
		}
	})
}

// TestStuckHandlerInABatch checks that a handler that does not return delays neither the caller
// that submitted its batch, nor the commands before and after it that belong to other shards.
func TestStuckHandlerInABatch(t *testing.T) {
	t.Parallel()
	for name, store := range map[string]storage.Store{"in memory": memory.New(4), "durable": faultstore.Durable(4)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				hold := make(chan struct{})
				defer close(hold)
				r := newRig(t, store, waits(hold))
				if err := r.rt.Activate(t.Context(), []actors.Claim{{Shard: 1, Epoch: 1}, {Shard: 2, Epoch: 1}}); err != nil {
					t.Fatal(err)
				}
				give := command("alice", "Give", "1")
				for shard := range uint32(3) { // each shard gets its own grain with this key
					load := &actors.Operation{Kind: "Waiting", Key: "alice", Command: give, Reply: new(quernv1.GrainReply)}
					if _, err := r.rt.Invoke(t.Context(), shard, load); err != nil {
						t.Fatal(err)
					}
				}
				synctest.Wait()
				began := time.Now()
				list, done := r.submitBatch(func(i int, cmd *op.Command) { cmd.Shard = uint32(i % 3) }, give, command("alice", "Hang", `""`), give, give, give)
				if took := time.Since(began); took > 0 {
					t.Errorf("submitting the batch took %v", took)
				}
				others := []uint32{<-done, <-done, <-done}
				slices.Sort(others)
				if !slices.Equal(others, []uint32{0, 2, 3}) || time.Since(began) > 10*time.Millisecond {
					t.Errorf("the commands %v finished first, after %v", others, time.Since(began))
				}
				<-done
				<-done
				if got, want := outcomes(list), []string{"2", "OUTCOME_UNKNOWN", "2", "3", "left"}; !slices.Equal(got, want) {
					t.Errorf("got %v, want %v", got, want)
				}
			})
		})
	}
}
