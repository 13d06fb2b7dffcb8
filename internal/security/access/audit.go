package access

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Audit describes the line that the audit trail has for each call of a method. A line has only the
// fields that are named here, so it cannot contain a state, a message or a password by accident.
type Audit struct {
	command string
	// target names fields of the request, and outcome names fields of the reply. A dot selects a field
	// of a field.
	target, outcome []string
	// polls, if set, reports whether a successful call has only asked for the progress of earlier work.
	polls func(request, reply proto.Message) bool
	// exempt, if set, reports whether a request neither changes nor copies data.
	exempt func(request proto.Message) bool
	// namesMessage is set for a command to a grain whose request is the ID of a message.
	namesMessage bool
}

// audits has an entry for each method that does not simply call handlers, keyed by the method's full
// name. The entry is nil if the method changes nothing, and is not meant for taking data elsewhere.
var audits = map[string]*Audit{
	quernv1.LockService_ForceRelease_FullMethodName: {
		command: "force-release", target: []string{"key"}, outcome: []string{"released"},
	},

	quernv1.KeyService_List_FullMethodName: {
		command: "clear", target: []string{"kind", "prefix"}, outcome: []string{"keys"}, exempt: onlyLists,
	},
	quernv1.KeyService_Get_FullMethodName:       nil,
	quernv1.KeyService_Find_FullMethodName:      nil,
	quernv1.KeyService_FindWhere_FullMethodName: nil,
	quernv1.KeyService_Total_FullMethodName:     nil,
	quernv1.KeyService_Changes_FullMethodName:   nil,
	quernv1.KindService_List_FullMethodName:     nil,

	quernv1.MessageService_List_FullMethodName:  nil,
	quernv1.MessageService_Retry_FullMethodName: {command: "retry", target: []string{"messages"}, outcome: messageResults},
	quernv1.MessageService_Drop_FullMethodName:  {command: "drop", target: []string{"messages"}, outcome: messageResults},

	quernv1.ClusterService_Status_FullMethodName:       nil,
	quernv1.ClusterService_Where_FullMethodName:        nil,
	quernv1.ClusterService_Routes_FullMethodName:       nil,
	quernv1.ClusterService_SetNodeState_FullMethodName: {command: "set-node-state", target: []string{"node", "state"}},

	quernv1.TransferService_Compare_FullMethodName: nil,
	quernv1.TransferService_Export_FullMethodName: {
		command: "export", target: []string{"kind", "prefix"}, outcome: []string{"keys"}, exempt: exportsOnlyKeys,
	},
	quernv1.TransferService_Import_FullMethodName: {
		command: "import", target: []string{"kind", "key", "keys", "overwrite", "states_only", "epoch"}, outcome: []string{"failures"},
	},

	quernv1.MaintenanceService_Activity_FullMethodName:      nil,
	quernv1.MaintenanceService_CountVersions_FullMethodName: nil,
	quernv1.MaintenanceService_SetReadOnly_FullMethodName:   {command: "read-only", target: []string{"read_only"}},
	quernv1.MaintenanceService_PauseGrains_FullMethodName:   {command: "pause"},
	quernv1.MaintenanceService_ResumeGrains_FullMethodName:  {command: "resume"},
	quernv1.MaintenanceService_Diagnose_FullMethodName:      {command: "debug"},
	quernv1.MaintenanceService_Purge_FullMethodName:         {command: "purge", target: []string{"kind", "key"}},
	quernv1.MaintenanceService_Edit_FullMethodName:          {command: "edit", target: []string{"kind", "key"}},
	quernv1.MaintenanceService_Compact_FullMethodName:       {command: "compact"},
	quernv1.MaintenanceService_Migrate_FullMethodName:       {command: "migrate", target: []string{"kind"}, polls: pollsMigration},
	quernv1.MaintenanceService_ListBlocks_FullMethodName:    nil,
	quernv1.MaintenanceService_Block_FullMethodName:         {command: "block", target: []string{"kind", "key", "method"}},
	quernv1.MaintenanceService_Unblock_FullMethodName:       {command: "unblock", target: []string{"kind", "key", "method"}},
	quernv1.MaintenanceService_Backup_FullMethodName: {
		command: "backup", target: []string{"folder"}, outcome: []string{"id", "done", "path"}, polls: pollsBackup,
	},

	quernv1.HistoryService_List_FullMethodName: {command: "history", target: []string{"kind", "key"}, outcome: []string{"states"}},
	quernv1.HistoryService_PutBack_FullMethodName: {
		command: "put-back", target: []string{"kind", "keys", "changed", "prefix", "to_ms", "until_ms", "dry_run", "partial"},
		outcome: []string{"put_back", "refused", "withheld", "unknown"},
	},

	quernv1.StoreService_Status_FullMethodName: nil,
	quernv1.StoreService_Change_FullMethodName: {command: "change-store", target: []string{"action", "server"}},
}

var messageResults = []string{"results.done", "results.gone", "results.failures"}

// repairs has the built-in methods with which a command changes a grain without the grain's handlers.
var repairs = map[string]*Audit{
	invoke.GrainDelete: {command: "delete", target: []string{"kind", "key"}},
	invoke.GrainRetry:  {command: "retry", namesMessage: true},
	invoke.GrainDrop:   {command: "drop", namesMessage: true},
}

// libraryRepairs names the commands of the handlers that repair runs and queues, by a method that only their kinds have.
var libraryRepairs = map[string]map[string]string{
	"workflow_records": {"Retry": "workflow-retry", "Cancel": "workflow-cancel", "Abort": "workflow-abort", "Erase": "workflow-erase"},
	"workflow_tick": {
		"Retry": "queue-retry", "Drop": "queue-drop", "Interrupt": "queue-interrupt", "Pause": "queue-pause", "SetLimit": "queue-limit",
	},
}

// Repairs has the Audits of a program's handlers, by kind and method. It is nil if there are none.
type Repairs map[[2]string]*Audit

// RepairsOf returns the Repairs of a program's kinds.
func RepairsOf(apis []kind.API) (r Repairs) {
	for _, api := range apis {
		for _, mark := range api.Methods {
			for method, command := range libraryRepairs[mark.Name] {
				if r == nil {
					r = make(Repairs)
				}
				r[[2]string{api.Name, method}] = &Audit{command: command, target: []string{"kind", "key"}}
			}
		}
	}
	return r
}

// AuditOf returns the Audit of a command to a grain, or nil if the command calls an ordinary handler or only reads.
func (r Repairs) AuditOf(q *quernv1.GrainCommand) *Audit {
	switch method := q.GetMethod(); method {
	case "Retry", "Cancel", "Abort", "Erase", "Drop", "Interrupt", "Pause", "SetLimit": // other writes need no lookup
		return r[[2]string{q.GetKind(), method}]
	case invoke.GrainDelete, invoke.GrainRetry, invoke.GrainDrop:
		return repairs[method]
	default:
		return nil
	}
}

func onlyLists(request proto.Message) bool {
	q, _ := request.(*quernv1.KeyServiceListRequest)
	return !q.GetClearing()
}

func exportsOnlyKeys(request proto.Message) bool {
	q, _ := request.(*quernv1.TransferServiceExportRequest)
	return q.GetKeysOnly()
}

func pollsMigration(request, _ proto.Message) bool {
	q, _ := request.(*quernv1.MaintenanceServiceMigrateRequest)
	return q.GetProgressOnly()
}

func pollsBackup(request, reply proto.Message) bool {
	q, _ := request.(*quernv1.MaintenanceServiceBackupRequest)
	a, _ := reply.(*quernv1.MaintenanceServiceBackupResponse)
	return q.GetId() != "" && !a.GetDone()
}

// AuditOf returns the Audit of a method of the protocol, or nil if its calls are not logged.
func AuditOf(procedure string) *Audit { return audits[procedure] }

// Call is a call that has ended.
type Call struct {
	User      string // empty if the caller has not authenticated
	Forwarded bool   // another node has received the call first, and logs it too
	// Reply is read only if Err is nil.
	Request, Reply proto.Message
	Err            *failure.Error
}

// Log adds a call to the audit trail. Of an error, it logs only the reason, because the text may quote data.
func (a *Audit) Log(ctx context.Context, log *slog.Logger, c Call) {
	if c.Err == nil && a.polls != nil && a.polls(c.Request, c.Reply) {
		return
	}
	if a.exempt != nil && a.exempt(c.Request) {
		return
	}
	if a.namesMessage && c.Forwarded { // one line of the first node may stand for a thousand of these
		return
	}
	result := "ok"
	listed := maxListed
	if c.Err != nil {
		result = c.Err.Reason.String()
		if c.Err.Reason == failure.Denied || c.Err.Reason == failure.Unauthenticated {
			listed = maxListedDenied
		}
	}
	about := describeFields(c.Request, a.target, listed)
	if q, ok := c.Request.(*quernv1.GrainCommand); ok && a.namesMessage {
		var id string
		_ = json.Unmarshal(q.GetRequest(), &id) // the call has failed if this does
		about = append(about, slog.String("refs", describeRef(q.GetKind(), q.GetKey(), id)))
	}
	if c.Err == nil {
		about = append(about, describeFields(c.Reply, a.outcome, listed)...)
	}
	if c.Forwarded {
		about = append(about, slog.Bool("forwarded", true))
	}
	LogCommand(ctx, log, a.command, c.User, result, about...)
}

// LogCommand writes a line of the audit trail. Commands that work without a node call it directly.
func LogCommand(ctx context.Context, log *slog.Logger, command, user, result string, about ...slog.Attr) {
	if user == "" {
		user = anonymous
	}
	head := []slog.Attr{slog.String("command", command), slog.String("user", user), slog.String("result", result)}
	log.LogAttrs(ctx, slog.LevelInfo, "audit", slices.Concat(head, about)...)
}

// These limits bound the size of a line. A caller without rights must not be able to fill the log.
const (
	maxListed       = 1000
	maxListedDenied = 3
	maxText         = keyspace.MaxKeyBytes
)

// describeFields returns an attribute for each named field of m. A list is described by its length,
// except that up to the given number of keys or references to messages are spelled out.
func describeFields(m proto.Message, paths []string, listed int) []slog.Attr {
	attrs := make([]slog.Attr, 0, len(paths))
	for _, path := range paths {
		var name string
		value := protoreflect.ValueOfMessage(m.ProtoReflect())
		for name = range strings.SplitSeq(path, ".") {
			of := value.Message()
			value = of.Get(of.Descriptor().Fields().ByName(protoreflect.Name(name)))
		}
		if name == "node" { // that attribute names the node that logs
			name = "target_node"
		}
		switch v := value.Interface().(type) {
		case string:
			attrs = append(attrs, slog.String(name, clip(v)))
		case protoreflect.List:
			attrs = append(attrs, slog.Int(name, v.Len()))
			if refs := describeRefs(v, listed); refs != "" {
				attrs = append(attrs, slog.String("refs", refs))
			}
		default:
			attrs = append(attrs, slog.Any(name, v))
		}
	}
	return attrs
}

// describeRefs returns the first keys or references in a list, or "" if it is a list of something else.
func describeRefs(list protoreflect.List, limit int) string {
	var refs []string
	for i := range min(list.Len(), limit) {
		if key, ok := list.Get(i).Interface().(string); ok {
			refs = append(refs, strconv.Quote(clip(key)))
			continue
		}
		ref, ok := list.Get(i).Message().Interface().(*quernv1.MessageRef)
		if !ok {
			return ""
		}
		refs = append(refs, describeRef(ref.GetKind(), ref.GetKey(), ref.GetId()))
	}
	return strings.Join(refs, ", ")
}

func describeRef(kind, key, id string) string {
	return fmt.Sprintf("%q %q %q", clip(kind), clip(key), clip(id))
}

// clip shortens a text that is longer than any valid key.
func clip(text string) string {
	if len(text) <= maxText {
		return text
	}
	return strings.ToValidUTF8(text[:maxText], "") + "…"
}
