package grains_test

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
)

// specimen has one declaration of each sort.
type specimen struct {
	write grains.WriteMethod[int, int]
	read  grains.ReadMethod[int, int]
	task  grains.Task[int, int]
	feed  grains.Feed[int]
	table grains.Table[time.Time, int]
	index grains.Index[int, int]
	local grains.Local[int]
	part  grains.Part[int]
	kind  *grains.Kind
}

func newSpecimen() *specimen {
	s := &specimen{
		write: grains.Write[int, int]("Jar", "Write"), read: grains.Read[int, int]("Jar", "Read"), task: grains.NewTask[int, int]("Jar", "Task"),
		feed: grains.NewFeed[int]("Jar", "feed"), index: grains.NewIndex[int, int]("Jar", "index"),
		table: grains.NewTable[time.Time, int]("Jar", "table"),
	}
	s.part = grains.OnWrite(s.write, func(*int, *grains.Turn, int) (int, error) { return 0, nil })
	s.kind = grains.New("Jar", s.part,
		grains.OnRead(s.read, func(*int, *grains.View, int) (int, error) { return 0, nil }),
		grains.OnIndex(s.index, func(*int) []int { return nil }),
		grains.OnTask(s.task, func(*grains.TaskTurn, int) (int, error) { return 0, nil },
			func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }),
	).Keeps(s.feed, s.table)
	return s
}

// serve uses the declarations as a node with routes does, and returns a function that describes what the node sees.
func (s *specimen) serve(t *testing.T) (describe func() string) {
	t.Helper()
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{s.kind})
	if err != nil {
		t.Fatal(err)
	}
	k, _ := engines[0].(interface {
		kind.Declarer
		kind.Indexer
		kind.Waiter
	})
	k.Freeze()
	k.API().Methods[0].Reacher.TakeReaches()
	return func() string { return fmt.Sprint(k.Name(), k.API(), k.Periods(), k.Versions(), k.Waiting(), *s) }
}

var (
	// sharedOptions change all copies of a declaration, so they must panic once it is in use.
	sharedOptions = map[string]func(*specimen){
		"WriteMethod.Describe":       func(s *specimen) { s.write.Describe("text") },
		"WriteMethod.Refuses":        func(s *specimen) { s.write.Refuses(soldOut) },
		"WriteMethod.Repeatable":     func(s *specimen) { s.write.Repeatable() },
		"Table.KeepFor":              func(s *specimen) { s.table.KeepFor(time.Hour) },
		"WriteMethod.Waits":          func(s *specimen) { s.write.Waits() },
		"WriteMethod.DeliversInputs": func(s *specimen) { s.write.DeliversInputs() },
		"WriteMethod.Reaches":        func(s *specimen) { s.write.Reaches(func(int) string { return "" }) },
		"WriteMethod.UpgradeRequest": func(s *specimen) { s.write.UpgradeRequest(grains.RetireValue[int](1)) },
		"WriteMethod.UpgradeReply":   func(s *specimen) { s.write.UpgradeReply(grains.RetireValue[int](1)) },
		"ReadMethod.Describe":        func(s *specimen) { s.read.Describe("text") },
		"ReadMethod.Refuses":         func(s *specimen) { s.read.Refuses(soldOut) },
		"Task.UpgradeRequest":        func(s *specimen) { s.task.UpgradeRequest(grains.RetireValue[int](1)) },
		"Task.UpgradeReply":          func(s *specimen) { s.task.UpgradeReply(grains.RetireValue[int](1)) },
		"Feed.KeepFor":               func(s *specimen) { s.feed.KeepFor(time.Hour) },
		"Feed.Public":                func(s *specimen) { s.feed.Public() },
	}
	// privateOptions return a copy, or change a kind of which the node has a copy.
	privateOptions = map[string]func(*specimen){
		"WriteMethod.Once":           func(s *specimen) { s.write.IdempotencyKey("id") },
		"WriteMethod.IdempotencyKey": func(s *specimen) { s.write.IdempotencyKey("id") },
		"ReadMethod.Guarded":         func(s *specimen) { s.read.Guarded(handles.Guard{Lock: "a"}) },
		"WriteMethod.Guarded":        func(s *specimen) { s.write.Guarded(handles.Guard{Lock: "a"}) },
		"Task.With":                  func(s *specimen) { s.task.With(grains.Retries{Attempts: 1}) },
		"Task.AtMostOnce":            func(s *specimen) { s.task.AtMostOnce() },
		"Task.Supervised":            func(s *specimen) { s.task.Supervised() },
		"Task.ForNewWork":            func(s *specimen) { s.task.ForNewWork() },
		"Task.Unvarying":             func(s *specimen) { s.task.Unvarying() },
		"Task.ReportsCancellation":   func(s *specimen) { s.task.ReportsCancellation() },
		"Index.Where":                func(s *specimen) { s.index.Where("", "=", 1) },
		"Index.WithTag":              func(s *specimen) { s.index.WithTag("a") },
		"Local.IdleFor":              func(s *specimen) { s.local.IdleFor(time.Hour) },
		"Part.Internal":              func(s *specimen) { s.part.Internal() },
		"Part.KeepsIndexes":          func(s *specimen) { s.part.KeepsIndexes() },
		"Part.Switch":                func(s *specimen) { s.part.Switch() },
		"Kind.Audit":                 func(s *specimen) { s.kind.Audit(func(context.Context, handles.Invoker) error { return nil }) },
		"Kind.Describe":              func(s *specimen) { s.kind.Describe("text") },
		"Kind.Drops":                 func(s *specimen) { s.kind.Drops("kind Pot") },
		"Kind.Invalid":               func(s *specimen) { s.kind.Invalid(errors.New("wrong")) },
		"Kind.Keeps":                 func(s *specimen) { s.kind.Keeps(grains.NewFeed[int]("Jar", "more").Public()) },
		"Kind.PublicQueries":         func(s *specimen) { s.kind.PublicQueries() },
		"Kind.StoredAs":              func(s *specimen) { s.kind.StoredAs("Pot") },
		"Kind.TrackChanges":          func(s *specimen) { s.kind.TrackChanges() },

		"Kind.ListsBlocked": func(s *specimen) {
			s.kind.ListsBlocked(func(context.Context, handles.Invoker) (map[string]string, error) { return map[string]string{}, nil })
		},
	}
	// usingMethods only use their declarations.
	usingMethods = map[string]string{
		"WriteMethod": "Allow Batch Call DecodeReply Encode In NeedsRequest Send UpgradeCall",
		"ReadMethod":  "Allow Batch Call DecodeReply Encode In Watch",
		"Task":        "Start",
		"Feed":        "After Allow Append Backward Before Follow FollowNew Last Len Resume Scan Subscribe Trim Unsubscribe",
		"Table":       "All Backward Before Clear Delete DeleteBefore DeleteRange From Get Has Len Put Scan ScanFrom",
		"Index":       "Count CountBy Find Page Scan Sum SumBy SumFloat SumFloatBy",
		"Local":       "Discard Of",
		"Rule":        "Allow",
		"Kind":        "Name StoredName",
	}
	notDeclarations = []string{"Answer", "Codec", "EncodedCall", "Later", "Query", "Reply", "Retries", "Route", "SlowTurn", "TaskTurn", "Turn", "View"}
)

func TestEachMethodOfADeclarationIsChecked(t *testing.T) {
	t.Parallel()
	files, _ := filepath.Glob("*.go")
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok || f.Recv == nil || !f.Name.IsExported() {
				continue
			}
			on := receiverName(f)
			if !ast.IsExported(on) || slices.Contains(notDeclarations, on) || slices.Contains(strings.Fields(usingMethods[on]), f.Name.Name) {
				continue
			}
			if method := on + "." + f.Name.Name; sharedOptions[method] == nil && privateOptions[method] == nil {
				t.Errorf("add %s to sharedOptions, privateOptions or usingMethods", method)
			}
		}
	}
}

func receiverName(f *ast.FuncDecl) string {
	for node := range ast.Preorder(f.Recv.List[0].Type) {
		if name, ok := node.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}

func TestOptionsDoNotChangeARunningKind(t *testing.T) {
	t.Parallel()
	late := func(name string, s *specimen, option func(*specimen)) (reason any) {
		describe := s.serve(t)
		before := describe()
		defer func() {
			reason = recover()
			if after := describe(); after != before {
				t.Errorf("%s has changed\n%s\nto\n%s", name, before, after)
			}
		}()
		option(s)
		return nil
	}
	for name, option := range privateOptions {
		if reason := late(name, newSpecimen(), option); reason != nil {
			t.Errorf("%s: %v", name, reason)
		}
	}
	for name, option := range sharedOptions {
		_, method, _ := strings.Cut(name, ".")
		if reason := late(name, newSpecimen(), option); !strings.Contains(fmt.Sprint(reason), method+" cannot change Jar/") {
			t.Errorf("%s: got the panic %v", name, reason)
		}
		s := newSpecimen()
		option(s)
		if reason := late(name, s, option); reason != nil {
			t.Errorf("%s cannot be repeated: %v", name, reason)
		}
	}
}

func TestEachTestChoosesItsOptions(t *testing.T) {
	s := newSpecimen()
	s.feed.KeepFor(time.Minute)
	t.Run("first", func(t *testing.T) {
		grainstest.New(t, s.kind).Web(grains.Ask(s.read, func(n int) bool { return n > 0 }).Allow(s.write))
		t.Run("another world", func(t *testing.T) { grainstest.New(t, s.kind) })
		defer func() {
			if recover() == nil {
				t.Error("the period has changed under a running world")
			}
		}()
		s.feed.KeepFor(time.Second)
	})
	for name, option := range sharedOptions {
		if name != "WriteMethod.Repeatable" { // it excludes Waits
			option(s)
		}
	}
	grainstest.New(t, s.kind)
}

// The options are set after the handlers have been bound, as they may be in generated code.
func TestConflictingOptions(t *testing.T) {
	t.Parallel()
	same := grains.UpgradeValue(1, func(n int) (int, error) { return n, nil })
	for want, option := range map[string]func(*specimen){
		"two periods, 1h0m0s and 1m0s":        func(s *specimen) { s.feed.KeepFor(time.Hour).KeepFor(time.Minute) },
		`StoredAs("Pot") and StoredAs("Pan")`: func(s *specimen) { s.kind.StoredAs("Pot").StoredAs("Pan") },
		"the request has two upgrades":        func(s *specimen) { s.write.UpgradeRequest(same).UpgradeRequest(same) },
		"the reply has two upgrades":          func(s *specimen) { s.task.UpgradeReply(same, same) },
		"Reaches is nil":                      func(s *specimen) { s.write.Reaches(nil) },
		"Audit is nil":                        func(s *specimen) { s.kind.Audit(nil) },
		"ListsBlocked is nil":                 func(s *specimen) { s.kind.ListsBlocked(nil) },
	} {
		s := newSpecimen()
		option(s)
		wantInvalidKind(t, s.kind, want)
	}
}

func TestAGuardIsNeitherDroppedNorShared(t *testing.T) {
	t.Parallel()
	guarded := newSpecimen().write.Guarded(handles.Guard{Lock: "a", Token: 1}).Guarded(handles.Guard{Lock: "a", Token: 2})
	_, err := guarded.Guarded(handles.Guard{Lock: "b", Token: 1}).Call(t.Context(), nil, "k", 0)
	wantFailure(t, err, failure.InvalidField, "only one guard")
	for range 2 {
		c, err := guarded.Encode("k", 0)
		if err != nil || c.Guard.Token != 2 {
			t.Fatalf("got %+v, %v", c.Guard, err)
		}
		c.Guard.Token++
	}
}

func TestDeclarationsCopyTheirArguments(t *testing.T) {
	t.Parallel()
	s := newSpecimen()
	refusals, kept, fields := []failure.Refusal{soldOut}, []grains.Collection{s.feed}, map[string]string{"Open": "text"}
	parts := []grains.Part[int]{s.part, grains.DescribeType[int, bakery]("text", fields)}
	upgrades := []grains.ValueUpgrade[int]{grains.RetireValue[int](1)}
	s.write.Refuses(refusals...).UpgradeRequest(upgrades...)
	s.kind = grains.New("Jar", parts...).Keeps(kept...)
	before := s.serve(t)()
	clear(refusals)
	clear(kept)
	clear(fields)
	clear(parts)
	clear(upgrades)
	if after := s.serve(t)(); after != before {
		t.Errorf("got\n%s\nwant\n%s", after, before)
	}
}
