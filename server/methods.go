package server

import (
	"context"
	"net/http"
	"path"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// service is a protobuf service together with the methods that this node implements.
type service struct {
	desc    *grpc.ServiceDesc
	methods []endpoint
}

// endpoint describes how each transport serves a method. The newCaller argument creates the
// method's caller for that transport.
type endpoint struct {
	method *handles.Method
	grpc   func(on newCaller, into *grpc.ServiceDesc)
	http   func(on newCaller, options ...connect.HandlerOption) http.Handler
	stream func(*methodMetrics) *streamMethod // nil if the method is not available on streams
}

type newCaller func(*handles.Method) *caller

// message is a pointer to a message of type M.
type message[M any] interface {
	*M
	proto.Message
	Reset()
}

// services lists the services that both listeners serve.
var services = []service{
	{&quernv1.CounterService_ServiceDesc, []endpoint{
		operation[quernv1.CounterServiceAddRequest, quernv1.CounterServiceAddResponse](handles.CounterAdd),
		operation[quernv1.CounterServiceAddManyRequest, quernv1.CounterServiceAddManyResponse](handles.CounterAddMany),
		operation[quernv1.CounterServiceGetRequest, quernv1.CounterServiceGetResponse](handles.CounterGet),
		operation[quernv1.CounterServiceSetRequest, quernv1.CounterServiceSetResponse](handles.CounterSet),
		operation[quernv1.CounterServiceGetAndSetRequest, quernv1.CounterServiceGetAndSetResponse](handles.CounterGetAndSet),
		operation[quernv1.CounterServiceCompareAndSetRequest, quernv1.CounterServiceCompareAndSetResponse](handles.CounterCompareAndSet),
		operation[quernv1.CounterServiceResetRequest, quernv1.CounterServiceResetResponse](handles.CounterReset),
		operation[quernv1.CounterServiceExpireRequest, quernv1.CounterServiceExpireResponse](handles.CounterExpire),
		watching[quernv1.CounterServiceWatchRequest](handles.CounterWatch, serveEvents),
	}},
	{&quernv1.MapService_ServiceDesc, []endpoint{
		operation[quernv1.MapServicePutRequest, quernv1.MapServicePutResponse](handles.MapPut),
		operation[quernv1.MapServiceGetRequest, quernv1.MapServiceGetResponse](handles.MapGet),
		operation[quernv1.MapServiceDeleteRequest, quernv1.MapServiceDeleteResponse](handles.MapDelete),
		operation[quernv1.MapServiceCompareAndSwapRequest, quernv1.MapServiceCompareAndSwapResponse](handles.MapCompareAndSwap),
		watching[quernv1.MapServiceWatchRequest](handles.MapWatch, serveEvents),
	}},
	{&quernv1.LockService_ServiceDesc, []endpoint{
		operation[quernv1.LockServiceAcquireRequest, quernv1.LockServiceAcquireResponse](handles.LockAcquire),
		operation[quernv1.LockServiceRenewRequest, quernv1.LockServiceRenewResponse](handles.LockRenew),
		operation[quernv1.LockServiceReleaseRequest, quernv1.LockServiceReleaseResponse](handles.LockRelease),
		operation[quernv1.LockServiceForceReleaseRequest, quernv1.LockServiceForceReleaseResponse](handles.LockForceRelease),
		operation[quernv1.LockServiceGetRequest, quernv1.LockServiceGetResponse](handles.LockGet),
		watching[quernv1.LockServiceWatchRequest](handles.LockWatch, serveEvents),
		watching[quernv1.LockServiceHoldRequest](handles.LockHolding, serveLockHold),
	}},
	{&quernv1.TransactionService_ServiceDesc, []endpoint{
		operation[quernv1.TransactionServiceCommitRequest, quernv1.TransactionServiceCommitResponse](handles.TransactionCommit),
	}},
	{&quernv1.KeyService_ServiceDesc, []endpoint{
		administered("key", quernv1.KeyService_List_FullMethodName, admin.ListKeys),
		administered("key", quernv1.KeyService_Get_FullMethodName, admin.GetKeys),
	}},
	{&quernv1.KindService_ServiceDesc, []endpoint{
		answered("kind", quernv1.KindService_List_FullMethodName, listKinds),
	}},
	{&quernv1.MessageService_ServiceDesc, []endpoint{
		administered("message", quernv1.MessageService_List_FullMethodName, admin.ListStuck),
		administered("message", quernv1.MessageService_Retry_FullMethodName, admin.RetryMessages),
		administered("message", quernv1.MessageService_Drop_FullMethodName, admin.DropMessages),
	}},
	{&quernv1.ClusterService_ServiceDesc, []endpoint{
		administered("cluster", quernv1.ClusterService_Status_FullMethodName, admin.Status),
		administered("cluster", quernv1.ClusterService_Where_FullMethodName, admin.Where),
		answered("cluster", quernv1.ClusterService_Routes_FullMethodName, clusterRoutes),
		administered("cluster", quernv1.ClusterService_SetNodeState_FullMethodName, admin.SetNodeState),
	}},
	{&quernv1.TransferService_ServiceDesc, []endpoint{
		administered(handles.KindTransfer, quernv1.TransferService_Export_FullMethodName, admin.ExportKeys),
		administered(handles.KindTransfer, quernv1.TransferService_Compare_FullMethodName, admin.CompareKeys),
		operation[quernv1.TransferServiceImportRequest, quernv1.TransferServiceImportResponse](handles.ImportKeys),
	}},
	{&quernv1.MaintenanceService_ServiceDesc, []endpoint{
		administered("maintenance", quernv1.MaintenanceService_PauseGrains_FullMethodName, admin.PauseGrains),
		administered("maintenance", quernv1.MaintenanceService_ResumeGrains_FullMethodName, admin.ResumeGrains),
		administered("maintenance", quernv1.MaintenanceService_Backup_FullMethodName, admin.BackupStep),
		administered("maintenance", quernv1.MaintenanceService_Diagnose_FullMethodName, admin.Diagnose),
		answered("maintenance", quernv1.MaintenanceService_Activity_FullMethodName, activity),
	}},
	{&quernv1.StoreService_ServiceDesc, []endpoint{
		administered("store", quernv1.StoreService_Status_FullMethodName, admin.StoreStatus),
		administered("store", quernv1.StoreService_Change_FullMethodName, admin.ChangeStore),
	}},
}

// grainMethods are the unary methods of GrainService, which are served only over gRPC. Over HTTP,
// user-defined kinds are called through their own paths; see ownKinds.
var grainMethods = []endpoint{
	command(handles.GrainWrite),
	command(handles.GrainWriteSlow),
	command(handles.GrainRead),
	operation[quernv1.GrainServicePollRequest, quernv1.GrainServicePollResponse](handles.GrainPoll),
}

// unary returns the endpoint for a method with one request and one reply.
func unary[Q, R any, PQ message[Q]](m *handles.Method, call func(context.Context, *caller, *Q) (*R, error)) endpoint {
	return endpoint{
		method: m,
		grpc: func(on newCaller, into *grpc.ServiceDesc) {
			into.Methods = append(into.Methods, grpcMethod[Q, R, PQ](on(m), call))
		},
		http: func(on newCaller, options ...connect.HandlerOption) http.Handler {
			c := on(m)
			return connect.NewUnaryHandlerSimple(m.Procedure, func(ctx context.Context, in *Q) (*R, error) { return call(ctx, c, in) }, options...)
		},
	}
}

// operation returns the endpoint for a method of a built-in kind.
func operation[Q, R any, PQ message[Q], PR message[R]](m *handles.Method) endpoint {
	e := unary[Q, R, PQ](m, invoke[Q, R, PQ, PR])
	e.stream = func(metrics *methodMetrics) *streamMethod { return newStreamMethod[Q, R, PQ, PR](m, metrics) }
	return e
}

// command returns the endpoint for a method that carries commands to user-defined kinds.
func command(m *handles.Method) endpoint {
	e := unary(m, submit)
	e.stream = func(metrics *methodMetrics) *streamMethod {
		return newStreamMethod[quernv1.GrainCommand, quernv1.GrainReply](m, metrics)
	}
	return e
}

// watching returns the endpoint for a method that replies with a stream of events.
func watching[Q any, PQ interface {
	*Q
	keyedMessage
}](m *handles.WatchMethod, serve serveWatch) endpoint {
	return endpoint{
		method: m.Method,
		grpc: func(on newCaller, into *grpc.ServiceDesc) {
			into.Streams = append(into.Streams, grpcWatch(&watchCaller{on(m.Method), m, serve}))
		},
		http: func(on newCaller, options ...connect.HandlerOption) http.Handler {
			c := &watchCaller{on(m.Method), m, serve}
			return c.orLines(connect.NewServerStreamHandlerSimple(m.Procedure, func(ctx context.Context, in *Q, out *connect.ServerStream[Q]) error {
				return c.connect(ctx, PQ(in), out.Conn())
			}, options...))
		},
	}
}

// invoke runs an operation. After an error the reply must not be read, because the shard may still
// be using the reply message.
func invoke[Q, R any, PQ message[Q], PR message[R]](ctx context.Context, c *caller, in *Q) (*R, error) {
	u := new(struct { // one allocation for both values
		op    handles.Operation
		reply R
	})
	op := &u.op
	op.Method, op.Request, op.Reply = c.method, PQ(in), PR(&u.reply)
	if q, ok := op.Request.(keyed); ok {
		op.Key = q.GetKey()
	}
	if q, ok := op.Request.(idempotent); ok {
		op.IdempotencyKey = q.GetIdempotencyKey()
	}
	if c.method.Waits {
		op.Request.ProtoReflect().SetUnknown(nil) // drop unknown fields, because the request may be retained for a long time
	}
	return &u.reply, c.run(ctx, op.Request, &op.Origin, (*invocation)(op))
}

// invocation adapts an operation to the work interface.
type invocation handles.Operation

func (o *invocation) operation() *handles.Operation { return (*handles.Operation)(o) }

func (o *invocation) run(ctx context.Context, b Backend) error {
	return b.Invoke(ctx, (*handles.Operation)(o))
}

// answered returns the endpoint for a method that is addressed to the node itself. The endpoint first
// verifies that this node is the intended target, even if the node is overloaded.
func answered[Q, R any, PQ message[Q]](kind, procedure string, answer func(context.Context, *caller, *Q) (*R, error)) endpoint {
	m := &handles.Method{Kind: kind, Name: path.Base(procedure), Procedure: procedure}
	return unary[Q, R, PQ](m, func(ctx context.Context, c *caller, in *Q) (out *R, err error) {
		if refused := c.verifyTarget(ctx); refused != nil {
			c.metrics.fail(refused.Reason)
			return nil, c.transport.fail(ctx, refused)
		}
		var origin handles.Origin
		err = c.run(ctx, PQ(in), &origin, workFunc(func(ctx context.Context, _ Backend) (err error) {
			out, err = answer(ctx, c, in)
			if where, ok := any(out).(*quernv1.ClusterServiceWhereResponse); ok { // the only response about one shard
				origin = handles.Origin{Node: where.GetNode(), Shard: where.GetShard(), Epoch: where.GetEpoch()}
			}
			return err
		}))
		return out, err
	})
}
