package codec_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func encodedCalls(calls ...*quernv1.TransactionCall) []byte {
	in := &quernv1.TransactionServiceCommitRequest{Key: "home", IdempotencyKey: "oncé"}
	for _, call := range calls {
		in.Operations = append(in.Operations, &quernv1.TransactionOperation{Operation: &quernv1.TransactionOperation_Call{Call: call}})
	}
	b, _ := in.MarshalVT()
	return b
}

var transfer = encodedCalls(
	&quernv1.TransactionCall{Kind: "Account", Key: "ann", Method: "Add", Request: []byte("-1")},
	&quernv1.TransactionCall{Kind: "Account", Key: "bob", Method: "Get", Request: []byte{}, ReadOnly: true})

func FuzzTransactionDecoder(f *testing.F) {
	f.Add(encodedCalls(&quernv1.TransactionCall{Kind: "K", Json: "1", Strict: true, Guard: &quernv1.Guard{Lock: "l", Token: 1}}))
	f.Add(append(slices.Clip(transfer), transfer...))
	for i := range transfer {
		f.Add(transfer[:i+1])
		for _, b := range []byte{0, 0x0a, 0xff} {
			damaged := append([]byte{}, transfer...)
			damaged[i] = b
			f.Add(damaged)
		}
	}
	var d codec.TransactionDecoder
	got := new(quernv1.TransactionServiceCommitRequest)
	f.Fuzz(func(t *testing.T, encoded []byte) {
		want := new(quernv1.TransactionServiceCommitRequest)
		wantErr := proto.Unmarshal(encoded, want)
		reused := append([]byte{}, encoded...)
		err := d.Decode(reused, got)
		clear(reused)
		if (err == nil) != (wantErr == nil) || (err == nil && !proto.Equal(got, want)) {
			t.Errorf("got %v, %v; want %v, %v", got, err, want, wantErr)
		}
	})
}

func TestTransactionDecoderAllocatesOnce(t *testing.T) {
	var d codec.TransactionDecoder
	got := new(quernv1.TransactionServiceCommitRequest)
	if n := testing.AllocsPerRun(10, func() { _ = d.Decode(transfer, got) }); n != 1 {
		t.Errorf("got %v allocations, want 1", n)
	}
}
