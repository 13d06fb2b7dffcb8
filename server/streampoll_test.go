package server_test

import (
	"bytes"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This backend passes its waiting operations to the test.
type polled struct {
	fake

	waiting chan func(reply []byte)
}

func (b *polled) SubmitWait(o *handles.Operation, _ time.Time, done op.Completer) func(bool) {
	b.waiting <- func(reply []byte) {
		out, _ := o.Reply.(*quernv1.GrainServicePollResponse)
		out.Reply = reply
		out.Digest = []byte("digest")
		out.Version = 7
		done.Completed(1, nil)
	}
	return func(bool) {}
}

// pollsOf returns a frame of polls whose IDs cover the given range.
func pollsOf(first, last int) *quernv1.GrainServiceStreamRequest {
	m := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 2, Procedure: invoke.GrainPoll.Procedure}}}
	for id := first; id <= last; id++ {
		m.Operations = append(m.Operations, &quernv1.StreamOperation{Id: uint64(id), Method: 2, Request: []byte("\x0a\x01k")})
	}
	return m
}

// TestUnreadPollRepliesAreBounded answers 32 MiB of polls while the client does not read. If the
// replies share their memory, all of them must arrive. Otherwise the stream must have dropped some,
// in such a way that the client polls again.
func TestUnreadPollRepliesAreBounded(t *testing.T) {
	overBoth(t, func(t *testing.T, openStream streamOpener) {
		t.Helper()
		const polls = 128
		b := &polled{waiting: make(chan func([]byte))}
		k := openStream(t, start(t, b))
		reply := bytes.Repeat([]byte("x"), 256<<10)
		for _, shared := range []bool{true, false} {
			k.send(pollsOf(1, polls))
			// All polls must be waiting first, because a stream with unread replies may stop reading requests.
			var answers []func([]byte)
			for range polls {
				select {
				case answer := <-b.waiting:
					answers = append(answers, answer)
				case <-time.After(testTimeout / 2):
					t.Fatalf("%d of %d polls are waiting, and the stream has %v", len(answers), polls, k.receive())
				}
			}
			for _, answer := range answers {
				if shared {
					answer(reply)
				} else {
					answer(bytes.Clone(reply))
				}
			}
			whole := 0
			for n := 0; n < polls; {
				for _, r := range k.receive().GetReplies() {
					var out quernv1.GrainServicePollResponse
					switch err := proto.Unmarshal(r.GetReply(), &out); {
					case err != nil || r.GetError() != nil:
						t.Fatal(err, r.GetError())
					case bytes.Equal(out.GetReply(), reply) && out.GetVersion() == 7 && string(out.GetDigest()) == "digest":
						whole++
					case len(r.GetReply()) > 0:
						t.Errorf("a response is neither whole nor empty: %d bytes", len(r.GetReply()))
					}
					n++
				}
			}
			if (whole == polls) != shared || whole == 0 {
				t.Errorf("shared is %t, and %d of %d replies arrived", shared, whole, polls)
			}
		}
	})
}

// TestPollsHaveTheirOwnLimit fills a stream with polls. The stream must refuse another poll, but
// still let a call wait for a lock.
func TestPollsHaveTheirOwnLimit(t *testing.T) {
	t.Parallel()
	stream, err := quernv1.NewGrainServiceClient(plain(t, start(t, &patient{}).GRPCAddr())).Stream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	const limit, frame = 65_536, 4096
	var frames []*quernv1.GrainServiceStreamRequest
	for first := 1; first <= limit; first += frame {
		frames = append(frames, pollsOf(first, first+frame-1))
	}
	for _, m := range append(frames, acquires(t, limit+1, limit+1), pollsOf(limit+2, limit+2)) {
		if err := stream.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	var refused []*quernv1.StreamReply
	for len(refused) == 0 {
		m, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		refused = m.GetReplies()
	}
	if r := refused[0]; len(refused) != 1 || r.GetId() != limit+2 || r.GetError().GetReason() != failure.TooManyFollowers.String() {
		t.Errorf("got the replies %v, want TOO_MANY_FOLLOWERS for the last poll", refused)
	}
}
