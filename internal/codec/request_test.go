package codec_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A batch runs only plain requests, and does not check whether the attempt of a task is current.
func TestRequestOfTaskIsNotPlain(t *testing.T) {
	t.Parallel()
	r := codec.NewRequest(new(quernv1.GrainCommand))
	for _, attempt := range []uint32{0, 1, 0} {
		b, err := proto.Marshal(&quernv1.GrainCommand{Key: "k", Callers: []*quernv1.GrainCaller{{Attempt: attempt}, {Id: "slow"}}})
		if err != nil {
			t.Fatal(err)
		}
		if _, plain := r.Decode(b); plain != (attempt == 0) {
			t.Errorf("with attempt %d among its callers, the request is plain: %t", attempt, plain)
		}
	}
}
