package serving

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"

	"go.opentelemetry.io/otel"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

var (
	placeOrder = grains.Write[string, string]("Order", "Place")
	packOrder  = grains.Write[string, string]("Order", "Pack")
	shipOrder  = grains.NewTask[string, string]("Order", "Ship")
)

// orders returns a kind whose call sends a message, whose handler starts a task.
func orders() *grains.Kind {
	return grains.New("Order",
		grains.OnWrite(placeOrder, func(_ *int, t *grains.Turn, in string) (string, error) {
			packOrder.Send(t, "warehouse", in)
			return in, nil
		}),
		grains.OnWrite(packOrder, func(_ *int, t *grains.Turn, in string) (string, error) {
			shipOrder.Start(t, in)
			return in, nil
		}),
		grains.OnTask(shipOrder, func(t *grains.TaskTurn, in string) (string, error) {
			_, span := otel.Tracer("test").Start(t, "call the courier")
			span.End()
			return in, nil
		}, func(*int, *grains.Turn, grains.Result[string, string]) error { return nil }),
	)
}

// setTracing replaces all OTEL_* variables with the given ones, for the duration of the test.
func setTracing(t *testing.T, variables ...string) {
	t.Helper()
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "OTEL_") {
			t.Setenv(name, "")
		}
	}
	for _, entry := range variables {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
}

// startProgram runs a program with a real node. The function "stop" ends it and waits for its exit.
func startProgram(t *testing.T, args ...string) (n *quern.Node, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	opened, exited := make(chan *quern.Node, 1), make(chan int, 1)
	command := &Command{Kinds: []*grains.Kind{orders()}, opened: func(ctx context.Context, cfg quern.Config) (node, error) {
		n, err := quern.Open(ctx, cfg)
		opened <- n
		return n, err
	}}
	args = append([]string{"/bin/shop", "--store=memory", "--shards=8", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--log-level=error"}, args...)
	go func() { exited <- Run(ctx, command, args, io.Discard, t.Output()); close(opened) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if code := <-exited; code != 0 {
			t.Errorf("the program exited with code %d", code)
		}
	})
	t.Cleanup(stop)
	if n = <-opened; n == nil {
		t.FailNow()
	}
	return n, stop
}

// postOrder places an order over HTTP.
func postOrder(t *testing.T, n *quern.Node, key, traceparent string) {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.HTTPAddr()+"/Order/Place?key="+key, strings.NewReader(`"secret"`))
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Content-Type", "application/json")
	q.Header.Set("Traceparent", traceparent)
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if body, _ := io.ReadAll(r.Body); r.StatusCode != http.StatusOK {
		t.Fatalf("the call returned %s: %s", r.Status, body)
	}
}

// TestCollectorThatHangs checks that calls and the shutdown finish although no export ever does.
func TestCollectorThatHangs(t *testing.T) {
	clearEnv(t)
	reached, release := make(chan struct{}), make(chan struct{})
	arrive := sync.OnceFunc(func() { close(reached) })
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { arrive(); <-release }))
	defer receiver.Close()
	defer close(release)
	setTracing(t, "OTEL_EXPORTER_OTLP_ENDPOINT="+receiver.URL, "OTEL_EXPORTER_OTLP_TIMEOUT=3600000", "OTEL_BSP_EXPORT_TIMEOUT=3600000",
		"OTEL_BSP_MAX_QUEUE_SIZE=2", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE=1")
	n, stop := startProgram(t)
	postOrder(t, n, "k", "")
	<-reached
	for range 20 {
		postOrder(t, n, "k", "")
	}
	stop()
}

// TestCollectorThatRepeatsCredentials checks that the log has the status of a rejection, but not its body.
func TestCollectorThatRepeatsCredentials(t *testing.T) {
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "unknown key "+r.Header.Get("Authorization"), http.StatusUnauthorized)
	}))
	defer receiver.Close()
	setTracing(t, "OTEL_EXPORTER_OTLP_ENDPOINT="+receiver.URL, "OTEL_EXPORTER_OTLP_HEADERS=authorization=secret", "OTEL_BSP_SCHEDULE_DELAY=3600000")
	provider, stop := startTracing(t.Context(), slog.New(slog.DiscardHandler), "shop")
	defer stop()
	_, span := provider.Tracer("test").Start(t.Context(), "lost")
	span.End()
	flusher, _ := provider.(interface {
		ForceFlush(ctx context.Context) error
	})
	err := flusher.ForceFlush(t.Context())
	if err == nil {
		t.Fatal("the export succeeded")
	}
	var log strings.Builder
	(&exportErrors{log: slog.New(slog.NewTextHandler(&log, nil))}).Handle(err) // the global handler also gets the errors of other tests
	if text := log.String(); !strings.Contains(text, "401 Unauthorized") || strings.Contains(text, "secret") {
		t.Errorf("the log says %q", text)
	}
}

// sharedLog is a buffer to which the exporter of an earlier test may still write, through the SDK's
// global error handler.
type sharedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *sharedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestTracingVariables(t *testing.T) {
	receiver := httptest.NewServer(http.NotFoundHandler())
	defer receiver.Close()
	endpoint := "OTEL_EXPORTER_OTLP_ENDPOINT=" + receiver.URL
	for _, test := range []struct {
		variables []string
		on        bool
		logged    string
	}{
		{nil, false, ""},
		{[]string{endpoint}, true, "tracing is on"},
		{[]string{"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=" + receiver.URL}, true, "tracing is on"},
		{[]string{endpoint, "OTEL_EXPORTER_OTLP_HEADERS=authorization=secret%zz,secret"}, true, "OpenTelemetry: "},
		{[]string{endpoint, "OTEL_SDK_DISABLED=TRUE"}, false, ""},
		{[]string{endpoint, "OTEL_TRACES_EXPORTER=none"}, false, ""},
		{[]string{endpoint, "OTEL_TRACES_EXPORTER=zipkin"}, false, "must be otlp or none"},
		{[]string{endpoint, "OTEL_EXPORTER_OTLP_PROTOCOL=grpc"}, false, "must be http/protobuf"},
		{[]string{"OTEL_EXPORTER_OTLP_ENDPOINT=ann:secret@127.0.0.1:1"}, false, "must be a URL"},
	} {
		setTracing(t, test.variables...)
		var log sharedLog
		provider, stop := startTracing(t.Context(), slog.New(slog.NewTextHandler(&log, nil)), "shop")
		stop()
		text := log.String()
		if provider != nil != test.on || !strings.Contains(text, test.logged) || test.logged == "" && text != "" || strings.Contains(text, "secret") {
			t.Errorf("with %q, the provider is %v and the log says %q", test.variables, provider, text)
		}
	}
}
