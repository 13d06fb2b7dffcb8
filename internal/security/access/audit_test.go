package access

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func auditLine(t *testing.T, procedure string, c Call) string {
	t.Helper()
	var out bytes.Buffer
	AuditOf(procedure).Log(t.Context(), slog.New(slog.NewTextHandler(&out, nil)), c)
	_, line, _ := strings.Cut(out.String(), "msg=audit ")
	return strings.TrimSuffix(line, "\n")
}

func emptyMessage(t *testing.T, d protoreflect.MessageDescriptor) proto.Message {
	t.Helper()
	of, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return of.New().Interface()
}

// TestEveryOperatorMethodIsClassified fails for a new method until the table of audits says whether it
// is logged. It also checks that the fields which the table names exist.
func TestEveryOperatorMethodIsClassified(t *testing.T) {
	t.Parallel()
	// These services call handlers, or carry out what another node has logged.
	exempt := []string{"CounterService", "MapService", "LockService", "TransactionService", "GrainService", "PeerService"}
	for procedure, need := range needs {
		service, name, _ := strings.Cut(procedure[1:], "/")
		audit, classified := audits[procedure]
		if !classified && (need.verb == operate || !slices.Contains(exempt, strings.TrimPrefix(service, "quern.v1."))) {
			t.Errorf("the table of audits lacks %s", procedure)
		}
		if audit == nil {
			continue
		}
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + name))
		if err != nil {
			t.Fatal(err)
		}
		m := d.(protoreflect.MethodDescriptor)
		line := auditLine(t, procedure, Call{Request: emptyMessage(t, m.Input()), Reply: emptyMessage(t, m.Output())})
		if line == "" && procedure == quernv1.KeyService_List_FullMethodName {
			line = auditLine(t, procedure, Call{Request: &quernv1.KeyServiceListRequest{Clearing: true}, Reply: emptyMessage(t, m.Output())})
		}
		if !strings.Contains(line, " user=anonymous result=ok") {
			t.Errorf("%s logs %q", procedure, line)
		}
	}
}

func TestAuditLines(t *testing.T) {
	t.Parallel()
	ref := &quernv1.MessageRef{Kind: "A", Key: "k", Id: "0-1"}
	drop := &quernv1.MessageServiceDropRequest{Messages: slices.Repeat([]*quernv1.MessageRef{ref}, 4)}
	const one = `\"A\" \"k\" \"0-1\"`
	for name, c := range map[string]struct {
		procedure string
		call      Call
		want      string
	}{
		"a key cannot forge a line": {
			quernv1.MaintenanceService_Purge_FullMethodName,
			Call{User: "ann", Request: &quernv1.MaintenanceServicePurgeRequest{Kind: "A", Key: "k\nmsg=audit\x1b"}},
			`command=purge user=ann result=ok kind=A key="k\nmsg=audit\x1b"`,
		},
		"a long text is cut": {
			quernv1.MaintenanceService_Purge_FullMethodName,
			Call{User: "ann", Request: &quernv1.MaintenanceServicePurgeRequest{Kind: "A", Key: strings.Repeat("k", 1<<20)}},
			"command=purge user=ann result=ok kind=A key=" + strings.Repeat("k", maxText) + "…",
		},
		"neither a state nor the text of an error": {
			quernv1.MaintenanceService_Edit_FullMethodName,
			Call{
				User: "ann", Err: failure.New(failure.InvalidField, "secret"),
				Request: &quernv1.MaintenanceServiceEditRequest{Kind: "A", Key: "k", Was: "secret", State: "secret"},
			},
			"command=edit user=ann result=INVALID_FIELD kind=A key=k",
		},
		"no URL": {
			quernv1.StoreService_Change_FullMethodName,
			Call{User: "ann", Request: &quernv1.StoreServiceChangeRequest{Action: "add", Server: "b", Url: "postgres://u:secret@b"}},
			"command=change-store user=ann result=ok action=add server=b",
		},
		"only the number of exported keys": {
			quernv1.TransferService_Export_FullMethodName,
			Call{
				User: "ann", Request: &quernv1.TransferServiceExportRequest{Kind: "A", Prefix: "p"},
				Reply: &quernv1.TransferServiceExportResponse{Keys: []*quernv1.KeyRecord{{Key: "p1", State: []byte("secret")}}},
			},
			"command=export user=ann result=ok kind=A prefix=p keys=1",
		},
		"each dropped message": {
			quernv1.MessageService_Drop_FullMethodName,
			Call{User: "ann", Request: drop, Reply: &quernv1.MessageServiceDropResponse{Results: &quernv1.MessageResults{Done: 1, Gone: 3}}},
			`command=drop user=ann result=ok messages=4 refs="` + strings.Repeat(one+", ", 3) + one + `" done=1 gone=3 failures=0`,
		},
		"few messages of a caller without rights": {
			quernv1.MessageService_Drop_FullMethodName,
			Call{Request: drop, Err: errWrongToken},
			`command=drop user=anonymous result=UNAUTHENTICATED messages=4 refs="` + strings.Repeat(one+", ", 2) + one + `"`,
		},
		"not the progress of a backup": {
			quernv1.MaintenanceService_Backup_FullMethodName,
			Call{Request: &quernv1.MaintenanceServiceBackupRequest{Id: "1"}, Reply: &quernv1.MaintenanceServiceBackupResponse{Id: "1"}},
			"",
		},
		"the end of a backup": {
			quernv1.MaintenanceService_Backup_FullMethodName,
			Call{
				User: "ann", Request: &quernv1.MaintenanceServiceBackupRequest{Id: "1"},
				Reply: &quernv1.MaintenanceServiceBackupResponse{Id: "1", Done: true, Path: "b/1"},
			},
			`command=backup user=ann result=ok folder="" id=1 done=true path=b/1`,
		},
	} {
		if got := auditLine(t, c.procedure, c.call); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, c.want)
		}
	}
}
