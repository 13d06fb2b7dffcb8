//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type amount = wrapperspb.Int64Value

// vaultKind is accountKind with protobuf messages.
func vaultKind() *grains.Kind {
	return grains.New("Vault",
		grains.OnWrite(grains.Write[*amount, *amount]("Vault", "Add"), func(v *amount, _ *grains.Turn, cents *amount) (*amount, error) {
			v.Value += cents.GetValue()
			if v.GetValue() < 0 {
				return nil, failure.Refusal("NO_FUNDS")
			}
			return wrapperspb.Int64(v.GetValue()), nil
		}),
		grains.OnRead(grains.Read[*amount, *amount]("Vault", "Balance"), func(v *amount, _ *grains.View, _ *amount) (*amount, error) {
			return wrapperspb.Int64(v.GetValue()), nil
		}))
}

// grpcBank calls a bank as generated stubs do, with a unary call for each operation. It has one connection to each server.
type grpcBank []*grpc.ClientConn

func (t *trial) overGRPC(addrs ...string) (b grpcBank) {
	for _, addr := range addrs {
		b = append(b, t.dial(addr))
	}
	return b
}

func (t *trial) dial(addr string) *grpc.ClientConn {
	retries := fmt.Sprintf(`{"methodConfig": [{"name": [{}], "retryPolicy": {"retryableStatusCodes": ["UNAVAILABLE"],
		"maxAttempts": %d, "initialBackoff": "%[2]gs", "maxBackoff": "%[2]gs", "backoffMultiplier": 1}}]}`, attempts, retryPause.Seconds())
	conn, err := grpc.NewClient(addr, grpc.WithDefaultServiceConfig(retries), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (b grpcBank) conn() *grpc.ClientConn { return b[rand.IntN(len(b))] }

func (b grpcBank) deposit(ctx context.Context, id, account string, cents int64) error {
	ctx = metadata.AppendToOutgoingContext(ctx, "quern-key", account)
	if id != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", id)
	}
	return b.conn().Invoke(ctx, "/Vault/Add", wrapperspb.Int64(cents), new(amount))
}

func (b grpcBank) transfer(ctx context.Context, id, from, to string, cents int64) error {
	add := func(account string, cents int64) *quernv1.TransactionOperation {
		request, _ := proto.Marshal(wrapperspb.Int64(cents)) // every number is valid
		call := &quernv1.TransactionCall{Kind: "Vault", Method: "Add", Key: account, Request: request}
		return &quernv1.TransactionOperation{Operation: &quernv1.TransactionOperation_Call{Call: call}}
	}
	_, err := quernv1.NewTransactionServiceClient(b.conn()).Commit(ctx, &quernv1.TransactionServiceCommitRequest{
		Key: to, IdempotencyKey: id, Operations: []*quernv1.TransactionOperation{add(from, -cents), add(to, cents)},
	})
	return err
}

func (b grpcBank) balance(ctx context.Context, account string) (int64, error) {
	reply := new(amount)
	err := b.conn().Invoke(metadata.AppendToOutgoingContext(ctx, "quern-key", account), "/Vault/Balance", new(amount), reply)
	return reply.GetValue(), err
}

// bankServer serves a bank to a grpcBank.
func bankServer(b bank) *grpc.Server {
	header := func(ctx context.Context, name string) string { return metadata.ValueFromIncomingContext(ctx, name)[0] }
	add := unary("Add", func(ctx context.Context, cents *amount) (any, error) {
		return new(amount), b.deposit(ctx, header(ctx, "idempotency-key"), header(ctx, "quern-key"), cents.GetValue())
	})
	balance := unary("Balance", func(ctx context.Context, _ *amount) (any, error) {
		cents, err := b.balance(ctx, header(ctx, "quern-key"))
		return wrapperspb.Int64(cents), err
	})
	transfer := unary("Commit", func(ctx context.Context, in *quernv1.TransactionServiceCommitRequest) (any, error) {
		from, to := in.GetOperations()[0].GetCall(), in.GetOperations()[1].GetCall()
		cents := new(amount)
		if err := proto.Unmarshal(to.GetRequest(), cents); err != nil {
			return nil, err
		}
		return new(quernv1.TransactionServiceCommitResponse), b.transfer(ctx, in.GetIdempotencyKey(), from.GetKey(), to.GetKey(), cents.GetValue())
	})
	server := grpc.NewServer(grpc.NumStreamWorkers(callers))
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "Vault", Methods: []grpc.MethodDesc{add, balance}}, nil)
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "quern.v1.TransactionService", Methods: []grpc.MethodDesc{transfer}}, nil)
	return server
}

func unary[In any](name string, do func(context.Context, *In) (any, error)) grpc.MethodDesc {
	handler := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		in := new(In)
		if err := decode(in); err != nil {
			return nil, err
		}
		return do(ctx, in)
	}
	return grpc.MethodDesc{MethodName: name, Handler: handler}
}
