package actors

import (
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file gives the calls in a transaction what a single call gets from its kind outside a turn.

func isCall(st Step) bool { return st.Call != nil }

// refuseSteps returns an error if a client names an internal method. A stored result is returned without a
// turn, in which the kind would refuse the caller. It also refuses the mistakes in a call's JSON text.
func (t kindTable) refuseSteps(by *callinfo.Info, steps []Step) error {
	for i := range steps {
		st := &steps[i]
		if st.Call == nil || by.FromGrain() || t[st.KindIndex].restricter == nil {
			continue
		}
		restricter := t[st.KindIndex].restricter
		if err := restricter.RefuseClient(st.Command); err != nil {
			return blame(steps, i, err)
		}
		command, _ := st.Command.(*quernv1.GrainCommand)
		if command.GetEncoding() != quernv1.Encoding_ENCODING_JSON || command.GetStrict() {
			continue
		}
		if err := restricter.RefuseJSON(command); err != nil {
			return blame(steps, i, err)
		}
	}
	return nil
}

// hashSteps returns the hash of a transaction that has calls. It does not depend on how their requests are
// encoded.
func (t kindTable) hashSteps(steps []Step) (kind.Hash, error) {
	released, exact := make([]byte, 0, 256), make([]byte, 0, 256)
	for i := range steps {
		st := &steps[i]
		one, err := t.hashStep(st)
		if err != nil {
			return kind.Hash{}, blame(steps, i, err)
		}
		released = binary.BigEndian.AppendUint64(released, one.Released)
		released = append(binary.AppendUvarint(released, uint64(len(st.Key))), st.Key...)
		exact = binary.BigEndian.AppendUint64(exact, one.Exact)
	}
	first, second := sha256.Sum256(released), sha256.Sum256(append(exact, released...))
	return kind.Hash{Released: binary.BigEndian.Uint64(first[:]), Exact: binary.BigEndian.Uint64(second[:])}, nil
}

func (t kindTable) hashStep(st *Step) (kind.Hash, error) {
	if hasher := t[st.KindIndex].hasher; hasher != nil && st.Call != nil {
		return hasher.Hash(st.Command)
	}
	return record.HashRequest(string(proto.MessageName(st.Command)), st.Command)
}

// replayCalls converts the results of the calls in a stored reply to the versions and encodings of a retry.
func (r *Runtime) replayCalls(c *call) error {
	reply, _ := c.reply.(*quernv1.TransactionServiceCommitResponse)
	conditions := len(c.steps) - len(reply.GetResults())
	for i, result := range reply.GetResults() {
		stored := result.GetCall()
		if stored == nil {
			continue
		}
		if conditions < 0 || c.steps[conditions+i].Call == nil {
			return failure.New(failure.Internal, "the stored result does not match the transaction")
		}
		st := &c.steps[conditions+i]
		one := &quernv1.GrainReply{Reply: stored.GetReply()}
		if stored.GetJson() != "" {
			one.Reply, one.Encoding = []byte(stored.GetJson()), quernv1.Encoding_ENCODING_JSON
		}
		if err := r.kinds[st.KindIndex].replayer.Replay(st.Command, one, max(1, stored.GetVersion())); err != nil {
			return err
		}
		st.Call, st.Reply = stored, one
		st.SetResult(r.replyVersion(st.KindIndex, st.Command))
	}
	return nil
}
