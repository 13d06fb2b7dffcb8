//go:build long && linux

package peers

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// batchSize is the number of calls in a frame or a batch. With it, the callers fill the smallest window of a stream.
const batchSize = 16

// measureCalls makes deposits on one node in each way that gRPC and HTTP offer. In the same rounds, it makes the single
// calls to grpc-go and net/http with an empty handler.
func measureCalls(t *trial) {
	node := t.startNode()
	must(t, node.client.Close()) // a node throttles a busy stream if it has another one
	conn, web := t.dial(node.grpc[0]), t.overHTTP(quernRoutes, node.http...)
	vaults, accounts := t.openBank(node.system, "grpc", grpcBank{conn}), t.openBank(node.system, "http", web)
	stream := t.openStream(conn)

	grpcAddr, httpAddr := freeport.Addr(t), freeport.Addr(t)
	process := t.start(t.self(serviceRole, "", grpcAddr, httpAddr), "")
	openEmpty := func(of bank) *auditedBank {
		t.await(process, func(ctx context.Context) error { return of.deposit(ctx, "first", "all", 0) })
		return &auditedBank{system{figures.Empty, figures.CPUOf(process.PID())}, of, []string{"all"}, make([]atomic.Int64, 1)}
	}
	emptyWeb := openEmpty(t.overHTTP(ownRoutes, httpAddr))
	emptyGRPC := openEmpty(t.overGRPC(grpcAddr))

	t.compare(figures.Load{Name: "calls over gRPC"}, append(t.writing(deposits, []*auditedBank{vaults, emptyGRPC}),
		vaults.paying("on a stream", 1, stream.pay),
		vaults.paying(fmt.Sprint("on a stream, in frames of ", batchSize), batchSize, stream.pay))...)
	t.compare(figures.Load{Name: "calls over HTTP"}, append(t.writing(deposits, []*auditedBank{accounts, emptyWeb}),
		accounts.paying(fmt.Sprint("in batches of ", batchSize), batchSize, func(_ int, all []payment) error { return web.pay(t.Context(), all) }))...)
	t.audit([]*auditedBank{vaults, accounts, emptyGRPC, emptyWeb})
}

// An emptyBank only adds up its deposits, so that an audit can count the calls.
type emptyBank struct{ cents atomic.Int64 }

func (b *emptyBank) deposit(_ context.Context, _, _ string, cents int64) error {
	b.cents.Add(cents)
	return nil
}

func (*emptyBank) transfer(context.Context, string, string, string, int64) error {
	return errors.ErrUnsupported
}

func (b *emptyBank) balance(context.Context, string) (int64, error) { return b.cents.Load(), nil }

// A payment is a deposit of one cent.
type payment struct{ id, account string }

// paying returns a contender whose callers make n deposits at once.
func (b *auditedBank) paying(way string, n int, pay func(caller int, all []payment) error) figures.Contender {
	return system{b.name + ", " + way, b.cpu}.doing(func(caller int, chance *rand.Rand) (int, error) {
		all := make([]payment, n)
		for i := range all {
			to := chance.IntN(len(b.accounts))
			b.want[to].Add(1)
			all[i] = payment{strconv.FormatUint(chance.Uint64(), 36), b.accounts[to]}
		}
		return n, pay(caller, all)
	})
}

// pay posts one batch.
func (b httpBank) pay(ctx context.Context, all []payment) error {
	calls := make([]string, len(all))
	for i, p := range all {
		calls[i] = `{"key":"` + p.account + `","idempotencyKey":"` + p.id + `","request":1}`
	}
	lines, err := b.postAs(ctx, "application/vnd.quern.batch+json", "/Account/Add", "", "["+strings.Join(calls, ",")+"]")
	if err == nil && bytes.Count(lines, []byte(`"status":200`)) != len(all) {
		return fmt.Errorf("a call of a batch has failed: %s", lines)
	}
	return err
}

// A callStream is one GrainService.Stream that all callers share. It uses only generated code, as any language can.
type callStream struct {
	mu     sync.Mutex // serializes Send
	stream quernv1.GrainService_StreamClient

	// replies has the outcomes of each caller's operations, whose IDs begin at 1 + caller*batchSize.
	replies [callers]chan error
	// ended is canceled with the error that has ended the stream.
	ended context.Context
}

// writeMethod is the stream's number for GrainService.Write.
const writeMethod = 1

func (t *trial) openStream(conn *grpc.ClientConn) *callStream {
	stream, err := quernv1.NewGrainServiceClient(conn).Stream(t.Context())
	must(t, err)
	method := &quernv1.StreamMethod{Ref: writeMethod, Procedure: quernv1.GrainService_Write_FullMethodName}
	must(t, stream.Send(&quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{method}}))
	ended, end := context.WithCancelCause(t.Context())
	s := &callStream{stream: stream, ended: ended}
	for caller := range s.replies {
		s.replies[caller] = make(chan error, batchSize)
	}
	go func() { end(s.receive()) }()
	return s
}

func (s *callStream) receive() error {
	for {
		frame, err := s.stream.Recv()
		if err != nil {
			return err
		}
		for _, reply := range frame.GetReplies() {
			var failed error
			if reply.GetError() != nil {
				failed = fmt.Errorf("a call on the stream has failed: %v", reply.GetError())
			}
			s.replies[(reply.GetId()-1)/batchSize] <- failed
		}
	}
}

// pay sends one frame, and waits for all its replies.
func (s *callStream) pay(caller int, all []payment) error {
	frame := new(quernv1.GrainServiceStreamRequest)
	for i, p := range all {
		cent, _ := proto.Marshal(wrapperspb.Int64(1)) // every number is valid
		request, err := proto.Marshal(&quernv1.GrainCommand{Key: p.account, IdempotencyKey: p.id, Kind: "Vault", Method: "Add", Request: cent})
		if err != nil {
			return err
		}
		frame.Operations = append(frame.Operations, &quernv1.StreamOperation{Id: uint64(1 + caller*batchSize + i), Method: writeMethod, Request: request})
	}
	s.mu.Lock()
	err := s.stream.Send(frame)
	s.mu.Unlock()
	for range all {
		select {
		case failed := <-s.replies[caller]:
			err = cmp.Or(err, failed)
		case <-s.ended.Done():
			return context.Cause(s.ended)
		}
	}
	return err
}
