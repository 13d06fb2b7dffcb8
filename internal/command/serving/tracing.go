package serving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/text/secret"
)

const (
	// flushTimeout limits the time that a stopping node spends on sending its last spans.
	flushTimeout = 2 * time.Second
	// exportErrorEvery is the minimum interval between log lines about lost spans.
	exportErrorEvery = time.Minute
)

// startTracing sets up tracing as the OTEL_* variables describe, and returns nil if they do not ask
// for it. The provider also becomes the global one, so that the spans of handlers are exported too.
// The function "stop" sends the remaining spans.
//
// Unusable settings only turn tracing off. Such variables are often set for all programs on a
// machine, and must not keep a node from starting.
func startTracing(ctx context.Context, log *slog.Logger, program string) (_ trace.TracerProvider, stop func()) {
	wanted, err := wantsTraces()
	var provider *sdktrace.TracerProvider
	if wanted {
		provider, err = newProvider(ctx, log, program)
	}
	if err != nil {
		log.WarnContext(ctx, "tracing is off", slog.String("err", secret.Hide(err.Error())))
	}
	if provider == nil {
		return nil, func() {}
	}
	otel.SetTracerProvider(provider)
	otel.SetTextMapPropagator(propagation.TraceContext{})
	log.InfoContext(ctx, "tracing is on")
	return provider, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			log.WarnContext(ctx, "the last spans were not sent", slog.String("err", exportError(err)))
		}
	}
}

// wantsTraces reports whether the environment asks for traces that this program can export.
func wantsTraces() (bool, error) {
	exporter := variable("OTEL_TRACES_EXPORTER")
	endpoint := cmp.Or(variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), variable("OTEL_EXPORTER_OTLP_ENDPOINT"))
	protocol := cmp.Or(variable("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), variable("OTEL_EXPORTER_OTLP_PROTOCOL"), "http/protobuf")
	switch {
	case strings.EqualFold(variable("OTEL_SDK_DISABLED"), "true"), exporter == "none", exporter == "" && endpoint == "":
		return false, nil
	case exporter != "" && exporter != "otlp":
		return false, fmt.Errorf("OTEL_TRACES_EXPORTER is %q, must be otlp or none", exporter)
	case protocol != "http/protobuf":
		return false, fmt.Errorf("the OTLP protocol is %q, must be http/protobuf; collectors usually accept it on port 4318", protocol)
	case endpoint == "":
		return true, nil
	}
	// The exporter would replace an invalid endpoint with its default.
	if u, err := url.Parse(endpoint); err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
		return false, errEndpoint
	}
	return true, nil
}

// errEndpoint omits the value, which may contain a password.
var errEndpoint = errors.New("the OTLP endpoint must be a URL that starts with http:// or https://")

func variable(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// newProvider returns a provider that exports spans in the background, and drops spans if its queue
// is full. The SDK itself reads the variables for the endpoint, the headers, the sampler and the limits.
func newProvider(ctx context.Context, log *slog.Logger, program string) (*sdktrace.TracerProvider, error) {
	otel.SetLogger(logr.FromSlogHandler(withoutValues{log.Handler()}))
	otel.SetErrorHandler(&exportErrors{log: log})
	exporter, err := otlptracehttp.New(ctx)
	if err != nil {
		return nil, fmt.Errorf("cannot create the OTLP exporter: %w", err)
	}
	service, err := resource.New(ctx, resource.WithAttributes(attribute.String("service.name", program)), resource.WithTelemetrySDK(), resource.WithFromEnv())
	if err != nil { // the resource still has its valid attributes
		otel.Handle(err)
	}
	return sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(newSpanQueue(exporter, log)), sdktrace.WithResource(service)), nil
}

// withoutValues logs the SDK's messages without their attributes, because the SDK attaches the values
// of malformed headers, which are usually credentials.
type withoutValues struct{ slog.Handler }

// Handle implements slog.Handler.
func (h withoutValues) Handle(ctx context.Context, r slog.Record) error {
	return h.Handler.Handle(ctx, slog.NewRecord(r.Time, r.Level, "OpenTelemetry: "+r.Message, r.PC))
}

// exportErrors logs the SDK's errors, at most one per exportErrorEvery.
type exportErrors struct {
	log  *slog.Logger
	last atomic.Pointer[time.Time]
}

// Handle implements otel.ErrorHandler.
func (e *exportErrors) Handle(err error) {
	now, last := time.Now(), e.last.Load()
	if (last == nil || now.Sub(*last) >= exportErrorEvery) && e.last.CompareAndSwap(last, &now) {
		e.log.Warn("tracing failed; spans may be lost", slog.String("err", exportError(err)))
	}
}

// exportError returns the text of an error of the SDK, without the body of the collector's response.
// That body may be megabytes long, and may repeat the credentials that the collector has rejected.
func exportError(err error) string {
	text, _, _ := strings.Cut(err.Error(), "body: ")
	return secret.Hide(strings.TrimRight(text, " :("))
}
