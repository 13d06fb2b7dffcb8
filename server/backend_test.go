package server_test

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"go.uber.org/goleak"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testTimeout limits every wait in a test.
const testTimeout = 2 * time.Minute

// A fake is a backend that keeps counters in memory. Set the fields before using the backend.
type fake struct {
	calls atomic.Int64
	// If this function is set, it handles all operations, and the counters are not used.
	answer func(ctx context.Context, op *handles.Operation) error
	ready  atomic.Pointer[failure.Error]
	// A test uses these two channels to send events and final errors to watches.
	events chan *invoke.Event
	ends   chan error

	mu     sync.Mutex
	values map[string]int64 // guarded by mu
}

var origin = handles.Origin{Node: "node-1", Shard: 7, Epoch: 1 << 60}

func (f *fake) Name() string { return origin.Node }

func (f *fake) Shards() uint32 { return 256 }

func (f *fake) Submit(op *handles.Operation, _ time.Time, done op.Completer) {
	err := f.Invoke(context.Background(), op)
	done.Completed(op.Origin.Epoch, err)
}

func (f *fake) SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) func(bool) {
	f.Submit(op, deadline, done)
	return nil
}

func (*fake) EndWaits() {}

func (f *fake) OpenSession(_ uint32, done func(string, uint64, error)) {
	done("0123456789abcdef", origin.Epoch, nil)
}

func (f *fake) CloseSession(_ uint32, _ string, done func(uint64, error)) { done(origin.Epoch, nil) }

func (f *fake) Invoke(ctx context.Context, op *handles.Operation) error {
	f.calls.Add(1)
	if f.answer != nil {
		return f.answer(ctx, op)
	}
	if op.Key == "" {
		return failure.New(failure.InvalidKey, "the key is empty")
	}
	op.Origin = origin
	f.mu.Lock()
	defer f.mu.Unlock()
	switch in := op.Request.(type) {
	case *quernv1.CounterServiceAddRequest:
		delta := int64(1)
		if in.Delta != nil {
			delta = in.GetDelta()
		}
		if f.values == nil {
			f.values = make(map[string]int64)
		}
		f.values[op.Key] += delta
		out := op.Reply.(*quernv1.CounterServiceAddResponse)
		out.Value, out.Applied = f.values[op.Key], delta
	case *quernv1.CounterServiceGetRequest:
		op.Reply.(*quernv1.CounterServiceGetResponse).Value = f.values[op.Key]
	case *quernv1.MapServiceGetRequest:
		out := op.Reply.(*quernv1.MapServiceGetResponse)
		out.Value = []byte{0xff, 0}
		out.Version = math.MaxUint64
		out.Found = true
	case *quernv1.MapServicePutRequest:
		out := op.Reply.(*quernv1.MapServicePutResponse)
		out.Version, out.Found = in.GetIfVersion()+1, in.IfVersion != nil
	}
	return nil
}

// Watch sends the counter's value once, and then every event that arrives on f.events.
func (f *fake) Watch(ctx context.Context, w *handles.Watch) error {
	f.calls.Add(1)
	if w.Key == "" {
		return failure.New(failure.InvalidKey, "the key is empty")
	}
	w.Origin = origin
	f.mu.Lock()
	first := counterEvent(1, f.values[w.Key])
	f.mu.Unlock()
	if err := w.Each(first); err != nil {
		return err
	}
	for {
		select {
		case e := <-f.events:
			if err := w.Each(e); err != nil {
				return err
			}
		case err := <-f.ends:
			return err
		case <-ctx.Done():
			return invoke.WatchEnded(ctx)
		}
	}
}

func counterEvent(sequence uint64, value int64) *invoke.Event {
	return invoke.NewEvent(&quernv1.CounterServiceWatchResponse{
		Epoch: origin.Epoch, Sequence: sequence, Event: &quernv1.CounterEvent{Value: value, Found: value != 0},
	})
}

func (f *fake) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	f.calls.Add(1)
	return &quernv1.ClusterServiceStatusResponse{Store: "memory", ShardsTotal: 256}, nil
}

func (f *fake) ListKeys(context.Context, *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	return new(quernv1.KeyServiceListResponse), nil
}

func (f *fake) SetNodeState(context.Context, string, string) error { return nil }

func (f *fake) ExportKeys(context.Context, *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	return new(quernv1.TransferServiceExportResponse), nil
}

func (f *fake) CompareKeys(context.Context, *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	return new(quernv1.TransferServiceCompareResponse), nil
}

func (f *fake) SetReadOnly(context.Context, bool) error { return nil }

func (f *fake) PauseGrains(context.Context) error { return nil }

func (f *fake) Activity(context.Context, *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	return new(quernv1.MaintenanceServiceActivityResponse), nil
}

func (f *fake) Diagnose(context.Context, *quernv1.MaintenanceServiceDiagnoseRequest) (*quernv1.MaintenanceServiceDiagnoseResponse, error) {
	return new(quernv1.MaintenanceServiceDiagnoseResponse), nil
}

func (f *fake) ListStuck(context.Context, *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	return new(quernv1.MessageServiceListResponse), nil
}

func (f *fake) RetryMessages(context.Context, *quernv1.MessageServiceRetryRequest) (*quernv1.MessageServiceRetryResponse, error) {
	return new(quernv1.MessageServiceRetryResponse), nil
}

func (f *fake) DropMessages(context.Context, *quernv1.MessageServiceDropRequest) (*quernv1.MessageServiceDropResponse, error) {
	return new(quernv1.MessageServiceDropResponse), nil
}

func (f *fake) ResumeGrains(context.Context) error { return nil }

func (f *fake) BackupStep(context.Context, *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	return new(quernv1.MaintenanceServiceBackupResponse), nil
}

func (f *fake) StoreStatus(context.Context, *quernv1.StoreServiceStatusRequest) (*quernv1.StoreServiceStatusResponse, error) {
	return new(quernv1.StoreServiceStatusResponse), nil
}

func (f *fake) ChangeStore(context.Context, *quernv1.StoreServiceChangeRequest) (*quernv1.StoreServiceChangeResponse, error) {
	return new(quernv1.StoreServiceChangeResponse), nil
}

func (f *fake) Edit(context.Context, *quernv1.MaintenanceServiceEditRequest) (*quernv1.MaintenanceServiceEditResponse, error) {
	return new(quernv1.MaintenanceServiceEditResponse), nil
}

func (f *fake) Purge(context.Context, *quernv1.MaintenanceServicePurgeRequest) (*quernv1.MaintenanceServicePurgeResponse, error) {
	return new(quernv1.MaintenanceServicePurgeResponse), nil
}

func (f *fake) CompactStore(context.Context, *quernv1.MaintenanceServiceCompactRequest) (*quernv1.MaintenanceServiceCompactResponse, error) {
	return new(quernv1.MaintenanceServiceCompactResponse), nil
}

func (f *fake) CountVersions(context.Context, *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	return new(quernv1.MaintenanceServiceCountVersionsResponse), nil
}

func (f *fake) Migrate(context.Context, *quernv1.MaintenanceServiceMigrateRequest) (*quernv1.MaintenanceServiceMigrateResponse, error) {
	return new(quernv1.MaintenanceServiceMigrateResponse), nil
}

func (f *fake) Block(context.Context, *quernv1.MaintenanceServiceBlockRequest) (*quernv1.MaintenanceServiceBlockResponse, error) {
	return new(quernv1.MaintenanceServiceBlockResponse), nil
}

func (f *fake) Unblock(context.Context, *quernv1.MaintenanceServiceUnblockRequest) (*quernv1.MaintenanceServiceUnblockResponse, error) {
	return new(quernv1.MaintenanceServiceUnblockResponse), nil
}

func (f *fake) ListHistory(context.Context, *quernv1.HistoryServiceListRequest) (*quernv1.HistoryServiceListResponse, error) {
	return new(quernv1.HistoryServiceListResponse), nil
}

func (f *fake) PutBack(context.Context, *quernv1.HistoryServicePutBackRequest) (*quernv1.HistoryServicePutBackResponse, error) {
	return new(quernv1.HistoryServicePutBackResponse), nil
}

func (f *fake) ListBlocks(context.Context, *quernv1.MaintenanceServiceListBlocksRequest) (*quernv1.MaintenanceServiceListBlocksResponse, error) {
	return new(quernv1.MaintenanceServiceListBlocksResponse), nil
}

func (f *fake) GetKeys(context.Context, *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	return new(quernv1.KeyServiceGetResponse), nil
}

func (f *fake) Where(_ context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error) {
	f.calls.Add(1)
	if key == "" {
		return nil, failure.New(failure.InvalidKey, "the key is empty")
	}
	return &quernv1.ClusterServiceWhereResponse{Key: key, Shard: origin.Shard, Node: origin.Node, Epoch: origin.Epoch}, nil
}

func (*fake) Routes(context.Context, uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	return &quernv1.ClusterServiceRoutesResponse{Version: 1, ShardsTotal: 256}, nil
}

func (f *fake) Ready() error {
	if e := f.ready.Load(); e != nil {
		return e
	}
	return nil
}

// start runs a server with both listeners on free ports until the test ends.
func start(tb testing.TB, b server.Backend, change ...func(*server.Config)) *server.Server {
	tb.Helper()
	cfg := server.Config{
		Backend: b, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0",
		Logger: slog.New(slog.DiscardHandler), Metrics: metrics.NewSet(),
	}
	cfg.Admin, _ = b.(server.Admin)
	for _, c := range change {
		c(&cfg)
	}
	s := server.New(cfg)
	if err := s.Start(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { stop(tb, s) })
	return s
}

// These are the addresses of a server that startInMemory has started.
const (
	memoryGRPC = "127.0.0.1:1"
	memoryHTTP = "127.0.0.1:2"
)

// startInMemory is like start for a test in a bubble. Clients connect through the returned host.
func startInMemory(t *testing.T, b server.Backend, change ...func(*server.Config)) (*server.Server, *memnet.Host) {
	t.Helper()
	host := memnet.New(1, time.Millisecond).Host("127.0.0.1")
	return start(t, b, append(change, func(c *server.Config) {
		c.Listen = memoryGRPC
		c.HTTP = memoryHTTP
		c.Bind = host.Listen
	})...), host
}

func stop(tb testing.TB, s *server.Server) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		tb.Error(err)
	}
}

// dial returns a client that is closed when the test ends.
func dial(tb testing.TB, s *server.Server) *client.Client {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	defer cancel()
	c, err := client.DialWith(ctx, s.GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return c
}
