package quern

import (
	"context"
	"net/http"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// engine is always a *node.Node. The interface hides that type from the compiler, which compiles the
// methods of every generic type that a package can reach through fields, even unexported ones. With a
// pointer, each package that mentions a [Node] would compile the generic code of the runtime and of all
// stores again, which takes seconds.
type engine interface {
	Invoke(ctx context.Context, op *handles.Operation) error
	InvokeAll(ctx context.Context, ops []*handles.Operation)
	Watch(ctx context.Context, w *handles.Watch) error
	ListKeys(ctx context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error)
	GetKeys(ctx context.Context, in *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error)

	Web(routes []grains.Route) http.Handler
	Handler(kinds []*grains.Kind) http.Handler
	EndStreams(ctx context.Context, user string) error

	Name() string
	GRPCAddr() string
	HTTPAddr() string
	Shards() uint32
	Metrics() *metrics.Set
	Status(ctx context.Context) (*quernv1.ClusterServiceStatusResponse, error)
	Activity(ctx context.Context, in *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error)
	Where(ctx context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error)

	PauseGrains(ctx context.Context) error
	ResumeGrains(ctx context.Context) error
	SetReadOnly(ctx context.Context, readOnly bool) error
	Backup(ctx context.Context, dir string) (Backup, error)
	Close(ctx context.Context) error
}
