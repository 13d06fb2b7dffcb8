package client

import (
	"context"
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// unary sends an operation as a separate gRPC call.
func (c *Client) unary(ctx context.Context, op *handles.Operation) error {
	if op.Method.Write {
		defer c.whileWaiting(c.doubt)()
		if op.MayWait() {
			return c.unaryWait(ctx, op)
		}
		return c.unaryOnce(ctx, op)
	}
	defer c.whileWaiting(c.checkNode)()
	for { // a read moves with the client
		try, done := c.untilMove(ctx)
		err := c.unaryOnce(try, op)
		moved := errors.Is(context.Cause(try), errUnready)
		done()
		if err == nil || !moved || ctx.Err() != nil {
			return c.readFailure(err)
		}
	}
}

func (c *Client) unaryOnce(ctx context.Context, op *handles.Operation) error {
	if info := unaryClaims(ctx); info != nil {
		if err := info.Err(); err != nil {
			return err
		}
		ctx = metadata.AppendToOutgoingContext(ctx, wire.HeaderInfo, string(info.Append(nil)))
	}
	f := feedbacks.Get().(*feedback) //nolint:errcheck // the pool holds nothing else
	options := f.options[:]
	if op.Method.Kind == invoke.KindKey { // the JSON of a page can be much larger than its stored states
		options = append(options, grpc.ForceCodecV2(wire.NewGRPCCodec()), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	}
	err := c.conn.Invoke(c.toCluster(ctx), op.Method.Procedure, op.Request, op.Reply, options...)
	header, sent := f.header, f.node.Addr != nil
	f.header, f.node = nil, peer.Peer{}
	feedbacks.Put(f)
	op.Origin = origin(header)
	if op.Method.Kind == invoke.KindKey && exceedsGRPCLimit(err) {
		return failure.Wrap(err, failure.Limit, "the query is too large: %s", status.Convert(err).Message())
	}
	if unsent := unencodable(err, op.Request); unsent != nil {
		return unsent
	}
	if err != nil {
		err = c.failure(ctx, err, sent, op.Method.Write)
		c.doubtAfter(err)
	}
	return err
}

// unencodable returns an error if a gRPC call has failed because its request cannot be encoded, and nil otherwise. gRPC reports
// that like a fault of the node, whose outcome would be unknown.
func unencodable(result error, request proto.Message) error {
	if status.Code(result) != codes.Internal {
		return nil
	}
	if _, err := proto.Marshal(request); err != nil {
		return failure.Wrap(err, failure.InvalidField, "cannot encode the request: %v", err)
	}
	return nil
}

// exceedsGRPCLimit reports whether gRPC itself has refused a message for its size. Such an error has no reason from the node.
func exceedsGRPCLimit(err error) bool {
	return status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max")
}

// toCluster returns the context for a gRPC call that only a node of the client's cluster may answer; see
// engine.verifyCluster.
func (c *Client) toCluster(ctx context.Context) context.Context {
	if c.engine == nil || len(c.engine.cluster) == 0 {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, wire.HeaderCluster, string(c.engine.cluster))
}

// feedback receives the header and the peer of a gRPC call. gRPC does not modify these fields
// after Invoke returns.
type feedback struct {
	header  metadata.MD
	node    peer.Peer // set if the call got a gRPC stream
	options [2]grpc.CallOption
}

var feedbacks = sync.Pool{New: func() any {
	f := new(feedback)
	f.options = [2]grpc.CallOption{grpc.Header(&f.header), grpc.Peer(&f.node)}
	return f
}}

// origin reads from the header which node executed the call. Missing values stay zero.
func origin(header metadata.MD) handles.Origin {
	node := header[wire.HeaderNode]
	if len(node) == 0 {
		return handles.Origin{}
	}
	o := handles.Origin{Node: node[0]}
	if v := header[wire.HeaderShard]; len(v) > 0 {
		shard, err := strconv.ParseUint(v[0], 10, 32)
		if err == nil {
			o.Shard = uint32(shard)
		}
	}
	if v := header[wire.HeaderEpoch]; len(v) > 0 {
		epoch, err := strconv.ParseUint(v[0], 10, 64)
		if err == nil {
			o.Epoch = epoch
		}
	}
	return o
}

// errNoCalls is the error of unary calls on a client that has only streams.
var errNoCalls = failure.New(failure.Unreachable, "this client supports only streams, not unary calls")

// Status lists the nodes of the cluster, as seen by the node that the client is connected to.
//
// Audience: operators.
func (c *Client) Status(ctx context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	out := new(quernv1.ClusterServiceStatusResponse)
	if err := c.read(ctx, quernv1.ClusterService_Status_FullMethodName, &quernv1.ClusterServiceStatusRequest{}, out); err != nil {
		return nil, err
	}
	return out, nil
}

// Where returns the shard of a key and the node that owns the shard.
//
// Audience: operators.
func (c *Client) Where(ctx context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error) {
	if !utf8.ValidString(key) {
		return nil, failure.New(failure.InvalidKey, "the key is not valid UTF-8")
	}
	out := new(quernv1.ClusterServiceWhereResponse)
	if err := c.read(ctx, quernv1.ClusterService_Where_FullMethodName, &quernv1.ClusterServiceWhereRequest{Key: key}, out); err != nil {
		return nil, err
	}
	return out, nil
}

// SetNodeState changes the state of a node in the cluster. A "ready" node takes shards, a
// "cordoned" node keeps its shards but takes no more, and a "draining" node hands its shards to
// other nodes. SetNodeState returns once the node has started to act on the change.
//
// Audience: operators.
func (c *Client) SetNodeState(ctx context.Context, node, state string) error {
	return c.ask(ctx, quernv1.ClusterService_SetNodeState_FullMethodName, &quernv1.ClusterServiceSetNodeStateRequest{Node: node, State: state}, new(quernv1.ClusterServiceSetNodeStateResponse))
}

// ListKeys returns a page of the keys of a kind. Most programs should use [handles.Keys] instead.
func (c *Client) ListKeys(ctx context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	out := new(quernv1.KeyServiceListResponse)
	return out, c.read(ctx, quernv1.KeyService_List_FullMethodName, in, out, grpc.ForceCodecV2(wire.NewGRPCCodec()))
}

// GetKeys reads the values of up to 10,000 keys of a kind in one call.
func (c *Client) GetKeys(ctx context.Context, in *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	out := new(quernv1.KeyServiceGetResponse)
	return out, c.read(ctx, quernv1.KeyService_Get_FullMethodName, in, out, grpc.ForceCodecV2(wire.NewGRPCCodec()))
}

// ExportKeys returns a page of stored keys with all of their data. The command "quern export" uses
// this method.
//
// Audience: operators.
func (c *Client) ExportKeys(ctx context.Context, in *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	out := new(quernv1.TransferServiceExportResponse)
	return out, c.read(ctx, quernv1.TransferService_Export_FullMethodName, in, out, grpc.ForceCodecV2(wire.NewGRPCCodec()), grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// CompareKeys reports what an import of the same keys would do. The command "quern import" uses
// this method.
//
// Audience: operators.
func (c *Client) CompareKeys(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	out := new(quernv1.TransferServiceCompareResponse)
	return out, c.read(ctx, quernv1.TransferService_Compare_FullMethodName, in, out)
}

// PauseGrains stops the delivery of messages and reminders on all nodes until ResumeGrains is
// called. The pause survives restarts.
//
// Audience: operators.
func (c *Client) PauseGrains(ctx context.Context) error {
	return c.ask(ctx, quernv1.MaintenanceService_PauseGrains_FullMethodName, &quernv1.MaintenanceServicePauseGrainsRequest{}, new(quernv1.MaintenanceServicePauseGrainsResponse))
}

// ResumeGrains resumes the delivery of messages and reminders after PauseGrains, a restore or an
// import.
//
// Audience: operators.
func (c *Client) ResumeGrains(ctx context.Context) error {
	return c.ask(ctx, quernv1.MaintenanceService_ResumeGrains_FullMethodName, &quernv1.MaintenanceServiceResumeGrainsRequest{}, new(quernv1.MaintenanceServiceResumeGrainsResponse))
}

// SetReadOnly makes all nodes refuse writes with READ_ONLY, or accept them again; see MaintenanceService.
//
// Audience: operators.
func (c *Client) SetReadOnly(ctx context.Context, readOnly bool) error {
	in := &quernv1.MaintenanceServiceSetReadOnlyRequest{ReadOnly: &readOnly}
	return c.ask(ctx, quernv1.MaintenanceService_SetReadOnly_FullMethodName, in, new(quernv1.MaintenanceServiceSetReadOnlyResponse))
}

// Purge erases a grain of a user-defined kind; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Purge(ctx context.Context, kind, key string) error {
	return c.ask(ctx, quernv1.MaintenanceService_Purge_FullMethodName, &quernv1.MaintenanceServicePurgeRequest{Kind: kind, Key: key}, new(quernv1.MaintenanceServicePurgeResponse))
}

// Edit replaces the state of a grain of a user-defined kind; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Edit(ctx context.Context, in *quernv1.MaintenanceServiceEditRequest) error {
	return c.ask(ctx, quernv1.MaintenanceService_Edit_FullMethodName, in, new(quernv1.MaintenanceServiceEditResponse))
}

// CompactStore removes deleted data from the disks of all nodes; see MaintenanceService.
//
// Audience: operators.
func (c *Client) CompactStore(ctx context.Context, in *quernv1.MaintenanceServiceCompactRequest) (*quernv1.MaintenanceServiceCompactResponse, error) {
	out := new(quernv1.MaintenanceServiceCompactResponse)
	return out, c.ask(ctx, quernv1.MaintenanceService_Compact_FullMethodName, in, out)
}

// CountVersions returns one page of a count of a kind's stored values; see MaintenanceService.
//
// Audience: operators.
func (c *Client) CountVersions(ctx context.Context, in *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	out := new(quernv1.MaintenanceServiceCountVersionsResponse)
	return out, c.read(ctx, quernv1.MaintenanceService_CountVersions_FullMethodName, in, out)
}

// Migrate starts the migration of a kind, or reports its progress; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Migrate(ctx context.Context, in *quernv1.MaintenanceServiceMigrateRequest) (*quernv1.MaintenanceServiceMigrateResponse, error) {
	out := new(quernv1.MaintenanceServiceMigrateResponse)
	return out, c.ask(ctx, quernv1.MaintenanceService_Migrate_FullMethodName, in, out)
}

// Block keeps the handlers of a grain, or one method of a kind, from running; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Block(ctx context.Context, in *quernv1.MaintenanceServiceBlockRequest) error {
	return c.ask(ctx, quernv1.MaintenanceService_Block_FullMethodName, in, new(quernv1.MaintenanceServiceBlockResponse))
}

// Unblock removes a block, if it exists; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Unblock(ctx context.Context, in *quernv1.MaintenanceServiceUnblockRequest) error {
	return c.ask(ctx, quernv1.MaintenanceService_Unblock_FullMethodName, in, new(quernv1.MaintenanceServiceUnblockResponse))
}

// ListBlocks returns all blocks; see MaintenanceService.
//
// Audience: operators.
func (c *Client) ListBlocks(ctx context.Context) (*quernv1.MaintenanceServiceListBlocksResponse, error) {
	out := new(quernv1.MaintenanceServiceListBlocksResponse)
	return out, c.read(ctx, quernv1.MaintenanceService_ListBlocks_FullMethodName, new(quernv1.MaintenanceServiceListBlocksRequest), out)
}

// ListKinds returns the user-defined kinds of the connected node, with their methods; see
// KindService.
//
// Audience: operators.
func (c *Client) ListKinds(ctx context.Context) (*quernv1.KindServiceListResponse, error) {
	out := new(quernv1.KindServiceListResponse)
	return out, c.read(ctx, quernv1.KindService_List_FullMethodName, new(quernv1.KindServiceListRequest), out)
}

// ListStuck returns a page of the messages that were refused or keep failing; see MessageService.
//
// Audience: operators.
func (c *Client) ListStuck(ctx context.Context, in *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	out := new(quernv1.MessageServiceListResponse)
	return out, c.read(ctx, quernv1.MessageService_List_FullMethodName, in, out, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// RetryMessages retries up to 1,000 pending messages; see MessageService.
//
// Audience: operators.
func (c *Client) RetryMessages(ctx context.Context, messages []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	out := new(quernv1.MessageServiceRetryResponse)
	err := c.ask(ctx, quernv1.MessageService_Retry_FullMethodName, &quernv1.MessageServiceRetryRequest{Messages: messages}, out)
	return out.GetResults(), err
}

// DropMessages deletes up to 1,000 pending messages; see MessageService.
//
// Audience: operators.
func (c *Client) DropMessages(ctx context.Context, messages []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	out := new(quernv1.MessageServiceDropResponse)
	err := c.ask(ctx, quernv1.MessageService_Drop_FullMethodName, &quernv1.MessageServiceDropRequest{Messages: messages}, out)
	return out.GetResults(), err
}

// Backup starts a backup on the node, or polls a backup that is already running, and returns the
// backup's progress; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Backup(ctx context.Context, in *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	out := new(quernv1.MaintenanceServiceBackupResponse)
	return out, c.ask(ctx, quernv1.MaintenanceService_Backup_FullMethodName, in, out)
}

// StoreStatus lists the servers of a PostgreSQL store; see StoreService.
//
// Audience: operators.
func (c *Client) StoreStatus(ctx context.Context) (*quernv1.StoreServiceStatusResponse, error) {
	out := new(quernv1.StoreServiceStatusResponse)
	return out, c.read(ctx, quernv1.StoreService_Status_FullMethodName, new(quernv1.StoreServiceStatusRequest), out)
}

// ChangeStore changes the servers of a PostgreSQL store; see StoreService.
//
// Audience: operators.
func (c *Client) ChangeStore(ctx context.Context, in *quernv1.StoreServiceChangeRequest) (*quernv1.StoreServiceChangeResponse, error) {
	out := new(quernv1.StoreServiceChangeResponse)
	return out, c.ask(ctx, quernv1.StoreService_Change_FullMethodName, in, out)
}

// Diagnose returns troubleshooting data from the node; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Diagnose(ctx context.Context, in *quernv1.MaintenanceServiceDiagnoseRequest) (*quernv1.MaintenanceServiceDiagnoseResponse, error) {
	out := new(quernv1.MaintenanceServiceDiagnoseResponse)
	return out, c.read(ctx, quernv1.MaintenanceService_Diagnose_FullMethodName, in, out, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// Activity reports the load on the nodes and any problems; see MaintenanceService.
//
// Audience: operators.
func (c *Client) Activity(ctx context.Context) (*quernv1.MaintenanceServiceActivityResponse, error) {
	out := new(quernv1.MaintenanceServiceActivityResponse)
	return out, c.read(ctx, quernv1.MaintenanceService_Activity_FullMethodName, new(quernv1.MaintenanceServiceActivityRequest), out, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// ask makes a unary call to the connected node. The call must be safe to retry.
func (c *Client) ask(ctx context.Context, procedure string, in, out proto.Message, options ...grpc.CallOption) error {
	if c.conn == nil {
		return errNoCalls
	}
	defer c.whileWaiting(c.checkNode)()
	var node peer.Peer
	if err := c.conn.Invoke(c.toCluster(ctx), procedure, in, out, append(options, grpc.Peer(&node))...); err != nil {
		if unsent := unencodable(err, in); unsent != nil {
			return unsent
		}
		failed := c.failure(ctx, err, node.Addr != nil, false)
		c.doubtAfter(failed)
		return failed
	}
	return nil
}

// read is like ask, for a call that changes nothing.
func (c *Client) read(ctx context.Context, procedure string, in, out proto.Message, options ...grpc.CallOption) error {
	return c.readFailure(c.ask(ctx, procedure, in, out, options...))
}

// readFailure adapts a result of Client.failure, or nil, to a call that changes nothing. If the reply of such a call is
// lost, its outcome is not in doubt, and the caller can retry unless the client is closed.
func (c *Client) readFailure(err error) error {
	if err != nil && c.closed.Load() {
		return failure.Wrap(paging.ErrClosed, errClosed.Reason, "%s", errClosed.Message)
	}
	cause := errors.Unwrap(err)
	if cause == nil || !errors.Is(err, failure.OutcomeUnknown) {
		return err
	}
	st := status.Convert(cause)
	if st.Code() != codes.Unavailable { // a retry may not help
		return failure.Wrap(cause, failure.OutcomeUnknown, "the read has failed: %s", st.Message())
	}
	return failure.Wrap(&unreachable{err: cause}, failure.Unreachable, "the reply to a read was lost: %s", st.Message())
}

// failure converts a gRPC error into a *failure.Error. The argument sent is true if the call got a
// gRPC stream; without a stream, nothing has left the client. Once a write has been sent, only a
// node's own reply can prove that the write was not applied, because a proxy that loses the reply
// may return any status.
func (c *Client) failure(ctx context.Context, err error, sent, write bool) *failure.Error {
	st := status.Convert(err)
	if ended := ctx.Err(); ended != nil {
		if e, ok := wire.FromStatus(st); ok && e.Reason.Outcome() == failure.NotDone {
			return e // ctx is done, but the node's definite rejection did arrive
		}
		return contextEnded(ended)
	}
	if e, ok := wire.FromStatus(st); ok {
		return remote(ctx, e)
	}
	switch {
	case !sent && st.Code() != codes.DeadlineExceeded:
		return failure.Wrap(&unreachable{err: err}, failure.Unreachable, "no node can be reached at %s: %s", c.addrs, st.Message())
	case st.Code() == codes.Unimplemented && !write:
		return failure.Wrap(err, failure.UnknownMethod, "%s", st.Message())
	case st.Code() == codes.DeadlineExceeded:
		// gRPC or the node noticed the deadline just before ctx did.
		return contextEnded(context.DeadlineExceeded)
	default:
		return failure.Wrap(err, failure.OutcomeUnknown, "the call may have been applied: %s", st.Message())
	}
}

// remote adapts an error that a node returned. DEADLINE_EXCEEDED is attributed to ctx if ctx has a
// deadline. Any other timeout or cancellation on the node was not caused by the caller, and
// becomes OUTCOME_UNKNOWN.
func remote(ctx context.Context, e *failure.Error) *failure.Error {
	switch e.Reason {
	case failure.DeadlineExceeded:
		if _, ok := ctx.Deadline(); ok {
			return contextEnded(context.DeadlineExceeded)
		}
	case failure.Canceled:
	default:
		return e
	}
	return failure.New(failure.OutcomeUnknown, "the node aborted the call: %s", e.Message)
}

func contextEnded(err error) *failure.Error {
	if errors.Is(err, context.DeadlineExceeded) {
		return failure.Wrap(err, failure.DeadlineExceeded, "the deadline passed before the reply arrived")
	}
	return failure.Wrap(err, failure.Canceled, "the call was canceled before the reply arrived")
}

// unreachable wraps ErrUnreachable and its cause.
type unreachable struct{ err error }

func (u *unreachable) Error() string { return ErrUnreachable.Error() + ": " + u.err.Error() }

func (u *unreachable) Unwrap() []error { return []error{ErrUnreachable, u.err} }
