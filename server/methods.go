package server

import (
	"context"
	"path"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/stream"
	"github.com/quern-io/quern/server/internal/web"
)

// service is a protobuf service together with the methods that this node implements.
type service struct {
	desc    *grpc.ServiceDesc
	methods []binding
}

// binding adds a method to each of the transports.
type binding struct {
	method *handles.Method
	grpc   func(c *core, e *admit.Endpoint, into *grpc.ServiceDesc)
	http   func(c *core, into *web.Routes)
	stream func(*handles.Method, *metrics.Set) *stream.Method // nil if the method is not available on streams
}

// services lists the services that both listeners serve.
var services = []service{
	{&quernv1.CounterService_ServiceDesc, []binding{
		operation[quernv1.CounterServiceAddRequest, quernv1.CounterServiceAddResponse](invoke.CounterAdd),
		operation[quernv1.CounterServiceAddManyRequest, quernv1.CounterServiceAddManyResponse](invoke.CounterAddMany),
		operation[quernv1.CounterServiceGetRequest, quernv1.CounterServiceGetResponse](invoke.CounterGet),
		operation[quernv1.CounterServiceSetRequest, quernv1.CounterServiceSetResponse](invoke.CounterSet),
		operation[quernv1.CounterServiceGetAndSetRequest, quernv1.CounterServiceGetAndSetResponse](invoke.CounterGetAndSet),
		operation[quernv1.CounterServiceCompareAndSetRequest, quernv1.CounterServiceCompareAndSetResponse](invoke.CounterCompareAndSet),
		operation[quernv1.CounterServiceResetRequest, quernv1.CounterServiceResetResponse](invoke.CounterReset),
		operation[quernv1.CounterServiceExpireRequest, quernv1.CounterServiceExpireResponse](invoke.CounterExpire),
		watching(invoke.CounterWatch.Method, serveEvents[quernv1.CounterServiceWatchRequest](invoke.CounterWatch)),
	}},
	{&quernv1.MapService_ServiceDesc, []binding{
		operation[quernv1.MapServicePutRequest, quernv1.MapServicePutResponse](invoke.MapPut),
		operation[quernv1.MapServiceGetRequest, quernv1.MapServiceGetResponse](invoke.MapGet),
		operation[quernv1.MapServiceDeleteRequest, quernv1.MapServiceDeleteResponse](invoke.MapDelete),
		operation[quernv1.MapServiceCompareAndSwapRequest, quernv1.MapServiceCompareAndSwapResponse](invoke.MapCompareAndSwap),
		watching(invoke.MapWatch.Method, serveEvents[quernv1.MapServiceWatchRequest](invoke.MapWatch)),
	}},
	{&quernv1.LockService_ServiceDesc, []binding{
		operation[quernv1.LockServiceAcquireRequest, quernv1.LockServiceAcquireResponse](invoke.LockAcquire),
		operation[quernv1.LockServiceRenewRequest, quernv1.LockServiceRenewResponse](invoke.LockRenew),
		operation[quernv1.LockServiceReleaseRequest, quernv1.LockServiceReleaseResponse](invoke.LockRelease),
		operation[quernv1.LockServiceForceReleaseRequest, quernv1.LockServiceForceReleaseResponse](invoke.LockForceRelease),
		operation[quernv1.LockServiceGetRequest, quernv1.LockServiceGetResponse](invoke.LockGet),
		watching(invoke.LockWatch.Method, serveEvents[quernv1.LockServiceWatchRequest](invoke.LockWatch)),
		watching(invoke.LockHolding.Method, serveLockHold),
	}},
	{&quernv1.TransactionService_ServiceDesc, []binding{
		operation[quernv1.TransactionServiceCommitRequest, quernv1.TransactionServiceCommitResponse](handles.TransactionCommit),
	}},
	{&quernv1.KeyService_ServiceDesc, []binding{
		administered("key", quernv1.KeyService_List_FullMethodName, admin.ListKeys),
		administered("key", quernv1.KeyService_Get_FullMethodName, admin.GetKeys),
		findGrains,
		findWhere,
		totalGrains,
		listChanges,
	}},
	{&quernv1.KindService_ServiceDesc, []binding{
		answered("kind", quernv1.KindService_List_FullMethodName, listKinds),
	}},
	{&quernv1.MessageService_ServiceDesc, []binding{
		administered("message", quernv1.MessageService_List_FullMethodName, admin.ListStuck),
		administered("message", quernv1.MessageService_Retry_FullMethodName, admin.RetryMessages),
		administered("message", quernv1.MessageService_Drop_FullMethodName, admin.DropMessages),
	}},
	{&quernv1.ClusterService_ServiceDesc, []binding{
		administered("cluster", quernv1.ClusterService_Status_FullMethodName, admin.Status),
		administered("cluster", quernv1.ClusterService_Where_FullMethodName, admin.Where),
		answered("cluster", quernv1.ClusterService_Routes_FullMethodName, clusterRoutes),
		administered("cluster", quernv1.ClusterService_SetNodeState_FullMethodName, admin.SetNodeState),
	}},
	{&quernv1.TransferService_ServiceDesc, []binding{
		administered(invoke.KindTransfer, quernv1.TransferService_Export_FullMethodName, admin.ExportKeys),
		administered(invoke.KindTransfer, quernv1.TransferService_Compare_FullMethodName, admin.CompareKeys),
		operation[quernv1.TransferServiceImportRequest, quernv1.TransferServiceImportResponse](invoke.ImportKeys),
	}},
	{&quernv1.MaintenanceService_ServiceDesc, []binding{
		administered("maintenance", quernv1.MaintenanceService_PauseGrains_FullMethodName, admin.PauseGrains),
		administered("maintenance", quernv1.MaintenanceService_ResumeGrains_FullMethodName, admin.ResumeGrains),
		administered("maintenance", quernv1.MaintenanceService_SetReadOnly_FullMethodName, admin.SetReadOnly),
		administered("maintenance", quernv1.MaintenanceService_Backup_FullMethodName, admin.BackupStep),
		administered("maintenance", quernv1.MaintenanceService_Diagnose_FullMethodName, admin.Diagnose),
		administered("maintenance", quernv1.MaintenanceService_Purge_FullMethodName, admin.Purge),
		administered("maintenance", quernv1.MaintenanceService_Edit_FullMethodName, admin.Edit),
		administered("maintenance", quernv1.MaintenanceService_Compact_FullMethodName, admin.CompactStore),
		administered("maintenance", quernv1.MaintenanceService_CountVersions_FullMethodName, admin.CountVersions),
		administered("maintenance", quernv1.MaintenanceService_Migrate_FullMethodName, admin.Migrate),
		administered("maintenance", quernv1.MaintenanceService_Block_FullMethodName, admin.Block),
		administered("maintenance", quernv1.MaintenanceService_Unblock_FullMethodName, admin.Unblock),
		administered("maintenance", quernv1.MaintenanceService_ListBlocks_FullMethodName, admin.ListBlocks),
		answered("maintenance", quernv1.MaintenanceService_Activity_FullMethodName, activity),
	}},
	{&quernv1.HistoryService_ServiceDesc, []binding{
		administered("history", quernv1.HistoryService_List_FullMethodName, admin.ListHistory),
		administered("history", quernv1.HistoryService_PutBack_FullMethodName, admin.PutBack),
	}},
	{&quernv1.StoreService_ServiceDesc, []binding{
		administered("store", quernv1.StoreService_Status_FullMethodName, admin.StoreStatus),
		administered("store", quernv1.StoreService_Change_FullMethodName, admin.ChangeStore),
	}},
}

// A program's own HTTP handler may also serve the queries.
var (
	findGrains  = query[quernv1.KeyServiceFindRequest, quernv1.KeyServiceFindResponse](invoke.KeyFind)
	findWhere   = query[quernv1.KeyServiceFindRequest, quernv1.KeyServiceFindResponse](invoke.KeyFindWhere)
	totalGrains = query[quernv1.KeyServiceTotalRequest, quernv1.KeyServiceTotalResponse](invoke.KeyTotal)
	listChanges = operation[quernv1.KeyServiceChangesRequest, quernv1.KeyServiceChangesResponse](invoke.KeyChanges)
)

// grainMethods are the unary methods of GrainService, which are served only over gRPC. Over HTTP,
// user-defined kinds are called through their own paths; see package web.
var grainMethods = []binding{
	command(invoke.GrainWrite),
	command(invoke.GrainWriteSlow),
	command(invoke.GrainRead),
	operation[quernv1.GrainServicePollRequest, quernv1.GrainServicePollResponse](invoke.GrainPoll),
}

// unaryFunc runs a unary call through an endpoint.
type unaryFunc[Q, R any] = func(ctx context.Context, c *core, e *admit.Endpoint, in *Q) (*R, error)

// unary returns the binding for a method with one request and one reply.
func unary[Q, R any, PQ stream.Message[Q]](m *handles.Method, call unaryFunc[Q, R]) binding {
	if audit := access.AuditOf(m.Procedure); audit != nil {
		call = audited[Q, R, PQ](audit, call)
	}
	return binding{
		method: m,
		grpc: func(c *core, e *admit.Endpoint, into *grpc.ServiceDesc) {
			into.Methods = append(into.Methods, grpcMethod[Q, R, PQ](c, e, call))
		},
		http: func(c *core, into *web.Routes) {
			web.Unary(into, m, func(ctx context.Context, e *admit.Endpoint, in *Q) (*R, error) { return call(ctx, c, e, in) })
		},
	}
}

// audited returns a function that runs a call and adds it to the audit trail.
func audited[Q, R any, PQ stream.Message[Q]](audit *access.Audit, call unaryFunc[Q, R]) unaryFunc[Q, R] {
	return func(ctx context.Context, c *core, e *admit.Endpoint, in *Q) (out *R, err error) {
		e.Audited(ctx, audit, PQ(in), func(e *admit.Endpoint) proto.Message {
			out, err = call(ctx, c, e, in)
			reply, _ := any(out).(proto.Message)
			return reply
		})
		return out, err
	}
}

// operation returns the binding for a method of a built-in kind.
func operation[Q, R any, PQ stream.Message[Q], PR stream.Message[R]](m *handles.Method) binding {
	b := unary[Q, R, PQ](m, invokeUnary[Q, R, PQ, PR])
	b.stream = stream.NewMethod[Q, R, PQ, PR]
	return b
}

// query returns the binding for a query of an index.
func query[Q, R any, PQ stream.Message[Q], PR stream.Message[R]](m *handles.Method) binding {
	b := unary[Q, R, PQ](m, invokeQuery[Q, R, PQ, PR])
	b.stream = stream.NewMethod[Q, R, PQ, PR]
	return b
}

// command returns the binding for a method that carries commands to user-defined kinds.
func command(m *handles.Method) binding {
	b := unary(m, submit)
	b.stream = stream.NewMethod[quernv1.GrainCommand, quernv1.GrainReply]
	return b
}

// invokeUnary runs an operation. After an error the reply must not be read, because the shard may still
// be using the reply message.
func invokeUnary[Q, R any, PQ stream.Message[Q], PR stream.Message[R]](ctx context.Context, c *core, e *admit.Endpoint, in *Q) (*R, error) {
	u := new(struct { // one allocation for both values
		invocation
		reply R
	})
	u.backend = c.cfg.Backend
	op := &u.op
	op.Method = e.Method
	op.Request = PQ(in)
	op.Reply = PR(&u.reply)
	if q, ok := op.Request.(admit.Keyed); ok {
		op.Key = q.GetKey()
	}
	if q, ok := op.Request.(interface{ GetIdempotencyKey() string }); ok {
		op.IdempotencyKey = q.GetIdempotencyKey()
	}
	if e.Method.Waits {
		op.Request.ProtoReflect().SetUnknown(nil) // drop unknown fields, because the request may be retained for a long time
	}
	return &u.reply, e.Run(ctx, op.Request, &op.Origin, &u.invocation)
}

// invokeQuery is like invokeUnary for a query, which a node with an earlier program may have forwarded.
func invokeQuery[Q, R any, PQ stream.Message[Q], PR stream.Message[R]](ctx context.Context, c *core, e *admit.Endpoint, in *Q) (*R, error) {
	if refused := c.verifyTarget(ctx); refused != nil {
		return nil, e.Refuse(ctx, refused)
	}
	return invokeUnary[Q, R, PQ, PR](ctx, c, e, in)
}

// invocation implements admit.OperationWork with Backend.Invoke.
type invocation struct {
	op      handles.Operation
	backend Backend
}

func (i *invocation) Operation() *handles.Operation { return &i.op }

func (i *invocation) Run(ctx context.Context) error { return i.backend.Invoke(ctx, &i.op) }

// answered returns the binding for a method that is addressed to the node itself. The binding first
// verifies that this node is the intended target, even if the node is overloaded.
func answered[Q, R any, PQ stream.Message[Q]](kind, procedure string, answer func(context.Context, *core, *Q) (*R, error)) binding {
	m := &handles.Method{Kind: kind, Name: path.Base(procedure), Procedure: procedure}
	return unary[Q, R, PQ](m, func(ctx context.Context, c *core, e *admit.Endpoint, in *Q) (out *R, err error) {
		if refused := c.verifyTarget(ctx); refused != nil {
			return nil, e.Refuse(ctx, refused)
		}
		var origin handles.Origin
		err = e.Run(ctx, PQ(in), &origin, admit.WorkFunc(func(ctx context.Context) (err error) {
			out, err = answer(ctx, c, in)
			if where, ok := any(out).(*quernv1.ClusterServiceWhereResponse); ok { // the only response about one shard
				origin = handles.Origin{Node: where.GetNode(), Shard: where.GetShard(), Epoch: where.GetEpoch()}
			}
			return err
		}))
		return out, err
	})
}
