package command

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A fake acts as a node. If its err field is set, every call returns that error.
type fake struct {
	mu       sync.Mutex
	values   map[string]int64
	ids      []string
	err      error
	told     []string // the calls to SetNodeState, as "node state"
	addr     string   // the address that was dialed
	activity *quernv1.MaintenanceServiceActivityResponse
	versions []*quernv1.VersionCount
	kinds    []*quernv1.ListedKind
	putBack  *quernv1.HistoryServicePutBackResponse
	hold     string // the reply to the method $hold
}

func (f *fake) Invoke(_ context.Context, op *handles.Operation) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	f.ids = append(f.ids, op.IdempotencyKey)
	old := f.values[op.Key]
	switch q := op.Request.(type) {
	case *quernv1.CounterServiceAddRequest:
		value := old + q.GetDelta()
		if q.Min != nil && value < q.GetMin() || q.Max != nil && value > q.GetMax() {
			if !q.GetSaturate() {
				return failure.New(failure.Limit, "%d is out of bounds", value)
			}
			value = old
		}
		f.values[op.Key] = value
		fill(op, &quernv1.CounterServiceAddResponse{Value: value, Applied: value - old})
	case *quernv1.CounterServiceGetRequest:
		fill(op, &quernv1.CounterServiceGetResponse{Value: old, Ttl: &durationpb.Duration{Nanos: 1}})
	case *quernv1.CounterServiceSetRequest:
		f.values[op.Key] = q.GetValue()
		fill(op, &quernv1.CounterServiceSetResponse{Value: q.GetValue(), Applied: q.GetValue() - old})
	case *quernv1.CounterServiceCompareAndSetRequest:
		if old == q.GetExpected() {
			f.values[op.Key] = q.GetValue()
		}
		fill(op, &quernv1.CounterServiceCompareAndSetResponse{Value: f.values[op.Key], Swapped: old == q.GetExpected()})
	case *quernv1.CounterServiceResetRequest:
		delete(f.values, op.Key)
		fill(op, &quernv1.CounterServiceResetResponse{Previous: old})
	case *quernv1.GrainCommand:
		if q.GetMethod() == "$hold" {
			fill(op, &quernv1.GrainReply{Reply: []byte(f.hold)})
		}
	case *quernv1.CounterServiceExpireRequest:
		fill(op, &quernv1.CounterServiceExpireResponse{Value: old, Found: old != 0})
	}
	return nil
}

func fill(op *handles.Operation, m proto.Message) { proto.Merge(op.Reply, m) }

func (f *fake) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{
		Store: "memory", ShardsTotal: 256, ShardsOwned: 256,
		Nodes: []*quernv1.ClusterNode{{Node: "n1", Addr: "127.0.0.1:7411", State: "ready", Shards: 256}},
	}, f.err
}

func (f *fake) ListKeys(context.Context, *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	return new(quernv1.KeyServiceListResponse), f.err
}

func (f *fake) GetKeys(context.Context, *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	return new(quernv1.KeyServiceGetResponse), f.err
}

func (f *fake) SetNodeState(_ context.Context, node, state string) error {
	f.told = append(f.told, node+" "+state)
	return f.err
}

func (f *fake) StoreStatus(context.Context) (*quernv1.StoreServiceStatusResponse, error) {
	return new(quernv1.StoreServiceStatusResponse), f.err
}

func (f *fake) ChangeStore(context.Context, *quernv1.StoreServiceChangeRequest) (*quernv1.StoreServiceChangeResponse, error) {
	return new(quernv1.StoreServiceChangeResponse), f.err
}

func (f *fake) Purge(context.Context, string, string) error { return f.err }

func (f *fake) CompactStore(context.Context, *quernv1.MaintenanceServiceCompactRequest) (*quernv1.MaintenanceServiceCompactResponse, error) {
	return new(quernv1.MaintenanceServiceCompactResponse), f.err
}

func (f *fake) Edit(context.Context, *quernv1.MaintenanceServiceEditRequest) error { return f.err }

func (f *fake) CountVersions(context.Context, *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	return &quernv1.MaintenanceServiceCountVersionsResponse{Counts: f.versions}, f.err
}

func (f *fake) Migrate(context.Context, *quernv1.MaintenanceServiceMigrateRequest) (*quernv1.MaintenanceServiceMigrateResponse, error) {
	return new(quernv1.MaintenanceServiceMigrateResponse), f.err
}

func (f *fake) Block(context.Context, *quernv1.MaintenanceServiceBlockRequest) error { return f.err }

func (f *fake) Unblock(context.Context, *quernv1.MaintenanceServiceUnblockRequest) error {
	return f.err
}

func (f *fake) ListHistory(context.Context, *quernv1.HistoryServiceListRequest) (*quernv1.HistoryServiceListResponse, error) {
	return new(quernv1.HistoryServiceListResponse), f.err
}

func (f *fake) PutBack(context.Context, *quernv1.HistoryServicePutBackRequest) (*quernv1.HistoryServicePutBackResponse, error) {
	return f.putBack, f.err
}

func (f *fake) ListBlocks(context.Context) (*quernv1.MaintenanceServiceListBlocksResponse, error) {
	return new(quernv1.MaintenanceServiceListBlocksResponse), f.err
}

func (f *fake) ExportKeys(context.Context, *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	return &quernv1.TransferServiceExportResponse{Snapshot: "s:"}, f.err
}

func (f *fake) CompareKeys(context.Context, *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	return new(quernv1.TransferServiceCompareResponse), f.err
}

func (f *fake) Shards() uint32 { return 256 }

func (f *fake) SetReadOnly(context.Context, bool) error { return f.err }

func (f *fake) PauseGrains(context.Context) error { return f.err }

func (f *fake) Activity(context.Context) (*quernv1.MaintenanceServiceActivityResponse, error) {
	return f.activity, f.err
}

func (f *fake) Diagnose(context.Context, *quernv1.MaintenanceServiceDiagnoseRequest) (*quernv1.MaintenanceServiceDiagnoseResponse, error) {
	return new(quernv1.MaintenanceServiceDiagnoseResponse), f.err
}

func (f *fake) ListKinds(context.Context) (*quernv1.KindServiceListResponse, error) {
	return &quernv1.KindServiceListResponse{Kinds: f.kinds}, f.err
}

func (f *fake) ListStuck(context.Context, *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	return new(quernv1.MessageServiceListResponse), f.err
}

func (f *fake) RetryMessages(context.Context, []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	return new(quernv1.MessageResults), f.err
}

func (f *fake) DropMessages(context.Context, []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	return new(quernv1.MessageResults), f.err
}

func (f *fake) ResumeGrains(context.Context) error { return f.err }

func (f *fake) Backup(context.Context, *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	return &quernv1.MaintenanceServiceBackupResponse{Done: true}, f.err
}

func (f *fake) Where(_ context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error) {
	return &quernv1.ClusterServiceWhereResponse{Key: key, Shard: 7, Node: "n1", Addr: "127.0.0.1:7411", Epoch: 1 << 60}, f.err
}

// fakeConnection is a connection to a fake.
type fakeConnection struct{ *fake }

// Watch sends an event with the key's current state and an event for the key's removal, and then
// returns an error.
func (fakeConnection) Watch(_ context.Context, w *handles.Watch) error {
	all := map[*invoke.WatchMethod][]invoke.WatchMessage{
		invoke.CounterWatch: {
			&quernv1.CounterServiceWatchResponse{Epoch: 1 << 60, Sequence: 1, Event: &quernv1.CounterEvent{Value: -3, Found: true, Ttl: durationpb.New(time.Second)}},
			&quernv1.CounterServiceWatchResponse{Epoch: 1 << 60, Sequence: 2, Event: &quernv1.CounterEvent{}},
		},
		invoke.MapWatch: {
			&quernv1.MapServiceWatchResponse{Epoch: 1, Sequence: 1, Event: &quernv1.MapEvent{Value: []byte("a\nb"), Version: 1 << 60, Found: true}},
			&quernv1.MapServiceWatchResponse{Epoch: 1, Sequence: 2, Event: &quernv1.MapEvent{}},
		},
		invoke.LockWatch: {
			&quernv1.LockServiceWatchResponse{Epoch: 1, Sequence: 1, Event: &quernv1.LockEvent{
				Held: true, Holds: 2, Waiters: 3, Holders: []*quernv1.LockHolder{{Owner: "o", Token: 1 << 60, Ttl: durationpb.New(time.Second)}},
			}},
			&quernv1.LockServiceWatchResponse{Epoch: 1, Sequence: 2, Event: &quernv1.LockEvent{}},
		},
	}
	for _, m := range all[w.Method] {
		if err := w.Each(invoke.NewEvent(m)); err != nil {
			return err
		}
	}
	return failure.New(failure.Overloaded, "no more")
}

func (fakeConnection) Close() error { return nil }

// ran holds the result of a command.
type ran struct {
	code           int
	stdout, stderr string
}

// try runs a command line against f.
func (f *fake) try(t *testing.T, args ...string) ran {
	t.Helper()
	var stdout, stderr bytes.Buffer
	a := &app{
		stdout: &stdout,
		stderr: &stderr,
		dial: func(_ context.Context, addr string, _ client.Options) (connection, error) {
			f.addr = addr
			return fakeConnection{f}, nil
		},
	}
	code := a.run(t.Context(), args)
	return ran{code, stdout.String(), stderr.String()}
}

func newFake() *fake { return &fake{values: map[string]int64{"k": 10}} }

func (r ran) String() string {
	return fmt.Sprintf("exit code %d\nstdout: %sstderr: %s", r.code, r.stdout, r.stderr)
}

// clearEnv keeps the developer's settings away from the commands. The variables of the test rigs stay.
func clearEnv() {
	rigs := regexp.MustCompile(`_TEST_|_SERVICES|_POSTGRES_BIN$|_SEED$`)
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "QUERN_") && !rigs.MatchString(name) {
			_ = os.Unsetenv(name) // the name is valid
		}
	}
}
