package server_test

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/internal/security/access"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

type auditLine struct{ Msg, User, Result, Key string }

// auditTrail receives the audit lines of a JSON log.
type auditTrail chan auditLine

func (a auditTrail) Write(record []byte) (int, error) {
	var line auditLine
	err := json.Unmarshal(record, &line)
	if line.Msg == "audit" {
		a <- line
	}
	return len(record), err
}

// TestAuditEveryWay calls each audited method through each entry point, with and without the rights.
// Each call must have left exactly one line by the time that it is answered.
func TestAuditEveryWay(t *testing.T) {
	t.Parallel()
	ways := map[string]way{
		"gRPC": overCalls, "JSON": overHTTP("application/json", protojson.Marshal), "Connect": overHTTP("application/proto", proto.Marshal),
		"frames": overStream(overFrames, false), "batches": overStream(overFrames, true),
	}
	trail := make(auditTrail, 10)
	logged := func(cfg *server.Config) { cfg.Logger = slog.New(slog.NewJSONHandler(trail, nil)) }
	_, control := controlled(t, map[string][]string{"ann": {"operate", "write *"}, "bob": {"read counter other"}})
	guarded := start(t, &reached{}, control, logged)
	callers := map[string]*server.Server{"ann": guarded, "bob": guarded, "anonymous": start(t, &reached{}, logged)}
	check := func(m protoreflect.MethodDescriptor) {
		for name, call := range ways {
			for user, s := range callers {
				answer := call(t, s, user, m)
				if answer == "" {
					continue
				}
				want := auditLine{Msg: "audit", User: user}
				want.Result, _, _ = strings.Cut(answer, ":")
				if m.Input().Fields().ByName("key") != nil {
					want.Key = "k"
				}
				if len(trail) != 1 {
					t.Fatalf("%s over %s as %s left %d lines", m.FullName(), name, user, len(trail))
				}
				if got := <-trail; got != want {
					t.Errorf("%s over %s: got %+v, want %+v", m.FullName(), name, got, want)
				}
			}
		}
	}
	audited := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("quern.v1", func(file protoreflect.FileDescriptor) bool {
		for service := range each(file.Services()) {
			for m := range each(service.Methods()) {
				// A list is logged only for a command that clears keys, which package command tests.
				if access.AuditOf(procedureOf(m)) != nil && procedureOf(m) != quernv1.KeyService_List_FullMethodName {
					audited++
					check(m)
				}
			}
		}
		return true
	})
	if audited < 15 {
		t.Errorf("only %d methods are audited", audited)
	}
}
